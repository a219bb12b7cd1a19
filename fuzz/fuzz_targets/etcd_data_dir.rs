#![no_main]

libfuzzer_sys::fuzz_target!(|input: &[u8]| {
    quorate_fuzzing::etcd_data_dir(input);
});
