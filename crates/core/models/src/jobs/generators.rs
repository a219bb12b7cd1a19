//! Generators: workflows that start once enough arguments have been packed for them, or after a time.

use super::access;
use super::command::{NewGenerator, Recurring};
use super::ids::Number;
use super::indexes::{Clock, Due};
use super::objects::{self, Found, What};
use super::parties::Generator;
use super::process::deadline;
use super::reply::Reply;
use super::rows;
use super::tables::JOBS_PACKED;
use super::turn::{Done, Stop, Turn};
use super::work::Initiator;
use super::workflows::Begins;

fn argument_key(generator: Number, number: Number) -> Vec<u8> {
    [generator.key(), number.key()].concat()
}

impl Turn<'_> {
    pub(super) fn add_generator(&mut self, new: &NewGenerator) -> Done {
        let (colony, member) = access::member(self.tables, &new.colony, self.by, true)?;
        let generator = Generator {
            colony: colony.number,
            name: new.name.clone(),
            by: self.by,
            by_name: member.name().clone(),
            trigger: new.trigger.max(1),
            timeout_secs: new.timeout_secs,
            packed: 0,
            first_pack: 0,
            last_run: 0,
            deadline: 0,
        };
        let number = self.next_number();
        objects::add(self.tables, number, &generator, &rows::write(&new.starts));
        Ok(Reply::Made(number))
    }

    fn generator(&self, number: Number) -> Result<Found<Generator>, Stop> {
        objects::get(self.tables, number).ok_or_else(|| Self::missing(What::Generator))
    }

    fn set_generator(&mut self, before: &Found<Generator>, after: Generator) {
        self.set_deadline(Clock::Cluster, Due::Generator, before.number, before.is.deadline, after.deadline);
        objects::change(self.tables, before.number, &after);
    }

    /// `argument` is a JSON text, in its quotes.
    pub(super) fn pack(&mut self, number: Number, argument: &str) -> Done {
        let generator = self.generator(number)?;
        self.member_of(generator.is.colony)?;
        self.check_room(generator.is.colony, 1)?;
        let is_enough = generator.is.packed + 1 >= generator.is.trigger;
        let starts = if is_enough { Some(self.packed(&generator)?) } else { None };
        let after = self.add_argument(&generator, argument);
        if let Some((starts, mut arguments)) = starts {
            arguments.push(argument.to_owned());
            self.start_generator(&Found { is: after, ..generator }, &starts, &arguments);
        }
        Ok(Reply::Done)
    }

    /// Returns what the generator is then.
    pub(super) fn add_argument(&mut self, generator: &Found<Generator>, argument: &str) -> Generator {
        let packed = self.next_number();
        rows::put_with_body(
            self.tables,
            JOBS_PACKED,
            &argument_key(generator.number, packed),
            &[],
            argument.as_bytes(),
        );
        let mut after = Generator { packed: generator.is.packed + 1, ..generator.is.clone() };
        if generator.is.packed == 0 {
            after.first_pack = self.now();
            let secs = i32::try_from(after.timeout_secs).unwrap_or(i32::MAX);
            after.deadline = deadline(self.stamps.cluster_time.0, secs);
        }
        self.set_generator(generator, after.clone());
        after
    }

    /// What a generator starts, and the arguments that it has.
    fn packed(&self, generator: &Found<Generator>) -> Result<(Recurring, Vec<String>), Stop> {
        let keys = rows::keys_below(self.tables, JOBS_PACKED, &generator.number.key(), usize::MAX);
        let places = keys.iter().filter_map(|key| self.tables.get(JOBS_PACKED, key)?.body);
        let starts = Recurring::read(self.bodies(generator.body)?.first().expect("a generator has a body"));
        // Servers let nobody pack so much, but it may have been imported.
        let bytes_max = rows::COPIED_BYTES_MAX / starts.roots() as u64;
        let arguments = self.bodies(rows::fitting(places, bytes_max))?;
        let text = |body: &bytes::Bytes| String::from_utf8_lossy(body).into_owned();
        Ok((starts, arguments.iter().map(text).collect()))
    }

    fn start_generator(&mut self, generator: &Found<Generator>, starts: &Recurring, arguments: &[String]) {
        let by = Initiator { id: generator.is.by, name: generator.is.by_name.clone() };
        let arguments = format!("[{}]", arguments.join(","));
        let begins = Begins { arguments: &arguments, ..Begins::default() };
        self.start_graph(generator.is.colony, &starts.jobs, &by, &begins);
        self.forget_packed(generator.number);
        let after =
            Generator { packed: 0, first_pack: 0, last_run: self.now(), deadline: 0, ..generator.is.clone() };
        self.set_generator(generator, after);
    }

    fn forget_packed(&mut self, generator: Number) {
        for key in rows::keys_below(self.tables, JOBS_PACKED, &generator.key(), usize::MAX) {
            rows::remove(self.tables, JOBS_PACKED, &key);
        }
    }

    /// The leader says that a generator has waited for long enough.
    pub(super) fn flush(&mut self, number: Number) -> Done {
        let Some(generator) = objects::get::<Generator>(self.tables, number) else { return Ok(Reply::Done) };
        let is_due = (1..=self.stamps.cluster_time.0).contains(&generator.is.deadline);
        if is_due && generator.is.packed > 0 {
            let (starts, arguments) = self.packed(&generator)?;
            self.start_generator(&generator, &starts, &arguments);
        }
        Ok(Reply::Done)
    }

    pub(super) fn remove_generator(&mut self, number: Number) -> Done {
        let generator = self.generator(number)?;
        self.member_of(generator.is.colony)?;
        self.drop_generator(&generator);
        Ok(Reply::Done)
    }

    pub(super) fn drop_generator(&mut self, generator: &Found<Generator>) {
        self.forget_packed(generator.number);
        self.set_deadline(Clock::Cluster, Due::Generator, generator.number, generator.is.deadline, 0);
        objects::remove(self.tables, generator);
    }
}
