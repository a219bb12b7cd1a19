package main

import (
	"fmt"
	"math"
	"sort"
	"strconv"
	"strings"
)

// This file defines histories and checks them for linearizability.
//
// Every written value is unique, because it contains the number of the call that wrote it. A watch that saw
// everything gives the revision of each write. Revisions put all calls in a total order: a write is at its
// own revision, and a read directly follows the revision in its response. A history is linearizable if this
// order is consistent with real time and every response matches it, so no search is needed. A write without a
// response may or may not be in the order, but never before it was requested.

type outcome int

const (
	done outcome = iota
	// The cluster reported that the call had no effect.
	rejected
	// The call may have taken effect, or may still do so.
	unknown
)

// noResponse is the end time of a call that received no response.
const noResponse = int64(math.MaxInt64)

// call is one operation of one client.
type call struct {
	number int64
	kind   string
	worker int
	// Nanoseconds since the run began.
	startedAt, endedAt int64
	outcome            outcome
	// The keys that the call writes and deletes if it succeeds. A deleted key has no writer.
	puts    []string
	deletes []string
	// Whether the call wrote anything.
	wrote bool
	// The revision in the response, and the member that sent it.
	revision int64
	member   uint64
	// The values that the call read, and the revision at which it read them.
	saw   []observation
	sawAt int64
	// If compares is true, the call takes effect only if call number expected was the last to write its key.
	compares bool
	expected int64
	// Whether the call may return stale data.
	serializable bool
}

// observation is the state of a key in a response: its last writer and revision, or zeros if it is absent.
type observation struct {
	key      string
	writer   int64
	modified int64
}

// event is one event of a watch. The writer of a deletion is 0.
type event struct {
	revision int64
	key      string
	writer   int64
}

// value returns the value that a call writes. The length varies between calls.
func value(number int64) string {
	const (
		usual = 400
		large = 20_000
	)
	length := int(number * 7919 % usual)
	if number%101 == 0 {
		length = large
	}
	return strconv.FormatInt(number, 10) + ":" + strings.Repeat(string(rune('a'+number%26)), length)
}

// writer returns the number of the call that wrote a value.
func writer(held string) (int64, error) {
	digits, _, found := strings.Cut(held, ":")
	number, err := strconv.ParseInt(digits, 10, 64)
	if !found || err != nil || value(number) != held {
		return 0, fmt.Errorf("a value of %d bytes that no call wrote: %.40q", len(held), held)
	}
	return number, nil
}

// eventLog indexes the events of a complete watch by key and by revision.
type eventLog struct {
	byKey      map[string][]event
	byRevision map[int64][]event
}

func newEventLog(events []event) eventLog {
	t := eventLog{byKey: map[string][]event{}, byRevision: map[int64][]event{}}
	for _, e := range events {
		t.byKey[e.key] = append(t.byKey[e.key], e)
		t.byRevision[e.revision] = append(t.byRevision[e.revision], e)
	}
	return t
}

// state returns the key's last event at or before revision.
func (t eventLog) state(key string, revision int64) event {
	events := t.byKey[key]
	index := sort.Search(len(events), func(i int) bool { return events[i].revision > revision })
	if index == 0 {
		return event{key: key}
	}
	return events[index-1]
}

func (t eventLog) observation(key string, revision int64) observation {
	last := t.state(key, revision)
	if last.writer == 0 {
		return observation{key: key}
	}
	return observation{key: key, writer: last.writer, modified: last.revision}
}

func (t eventLog) holds(revision int64, key string, writer int64) bool {
	for _, e := range t.byRevision[revision] {
		if e.key == key && e.writer == writer {
			return true
		}
	}
	return false
}

// checkHistory returns the violations in a history, given the events of a complete watch. allowedRegressions
// gives the number of times that each member's revision may go backwards.
func checkHistory(calls []*call, events []event, allowedRegressions map[uint64]int) []string {
	var violations []string
	t := newEventLog(events)
	byNumber := map[int64]*call{}
	for _, c := range calls {
		byNumber[c.number] = c
	}
	placed := map[int64]int64{}
	for _, e := range events {
		if e.writer == 0 {
			continue
		}
		c := byNumber[e.writer]
		switch {
		case c == nil:
			violations = append(violations, fmt.Sprintf("revision %d of %s was written by call %d, which was never made", e.revision, e.key, e.writer))
			continue
		case c.outcome == rejected:
			violations = append(violations, fmt.Sprintf("%s was rejected but appears at revision %d", c, e.revision))
		case c.outcome == done && !c.wrote:
			violations = append(violations, fmt.Sprintf("%s reported no write but appears at revision %d", c, e.revision))
		}
		if before, twice := placed[e.writer]; twice && before != e.revision {
			violations = append(violations, fmt.Sprintf("%s appears twice, at revisions %d and %d", c, before, e.revision))
		}
		placed[e.writer] = e.revision
	}
	for _, c := range calls {
		violations = append(violations, t.checkResponse(c)...)
		if at, ok := placed[c.number]; ok {
			violations = append(violations, t.checkEffect(c, at)...)
		}
	}
	return append(violations, checkOrder(calls, placed, allowedRegressions)...)
}

func (c *call) String() string {
	keys := append(append([]string{}, c.puts...), c.deletes...)
	return fmt.Sprintf("call %d (%s %s by worker %d)", c.number, c.kind, strings.Join(keys, " "), c.worker)
}

// checkResponse checks a call's response against the event log.
func (t eventLog) checkResponse(c *call) []string {
	if c.outcome != done {
		return nil
	}
	var violations []string
	if c.wrote {
		for _, key := range c.puts {
			if !t.holds(c.revision, key, c.number) {
				violations = append(violations, fmt.Sprintf("%s was acknowledged at revision %d but is missing: %s holds %v", c, c.revision, key, t.state(key, c.revision)))
			}
		}
	} else if c.compares {
		if last := t.observation(c.puts[0], c.revision); last.writer == c.expected {
			violations = append(violations, fmt.Sprintf("%s failed at revision %d claiming that call %d did not write its key last, but it did", c, c.revision, c.expected))
		}
	}
	for _, seen := range c.saw {
		if right := t.observation(seen.key, c.sawAt); seen != right {
			violations = append(violations, fmt.Sprintf("%s read %v at revision %d, but the actual state was %v", c, seen, c.sawAt, right))
		}
	}
	return violations
}

// checkEffect checks that all of a call's changes were applied in one revision.
func (t eventLog) checkEffect(c *call, at int64) []string {
	var violations []string
	for _, key := range c.puts {
		if !t.holds(at, key, c.number) {
			violations = append(violations, fmt.Sprintf("%s took effect at revision %d, but not on %s", c, at, key))
		}
	}
	for _, key := range c.deletes {
		if left := t.observation(key, at); left.writer != 0 {
			violations = append(violations, fmt.Sprintf("%s took effect at revision %d, but %s still exists", c, at, key))
		}
	}
	if c.compares {
		if before := t.observation(c.puts[0], at-1); before.writer != c.expected {
			violations = append(violations, fmt.Sprintf("%s took effect at revision %d although call %d wrote its key last, not %d", c, at, before.writer, c.expected))
		}
	}
	return violations
}

// checkOrder checks that the revision order is consistent with real time, and that no member's revision goes
// backwards more often than allowed.
func checkOrder(calls []*call, placed map[int64]int64, allowedRegressions map[uint64]int) []string {
	var violations []string
	left := map[uint64]int{}
	for member, times := range allowedRegressions {
		left[member] = times
	}
	position := func(c *call) (int64, bool) {
		at, ok := placed[c.number]
		switch {
		case ok:
			return 2 * at, true
		case c.outcome == done && !c.wrote:
			return 2*c.revision + 1, true
		}
		return 0, false
	}
	byStart := append([]*call{}, calls...)
	sort.SliceStable(byStart, func(i, j int) bool { return byStart[i].startedAt < byStart[j].startedAt })
	byEnd := append([]*call{}, calls...)
	sort.SliceStable(byEnd, func(i, j int) bool { return byEnd[i].endedAt < byEnd[j].endedAt })
	floor, highest, next := int64(-1), (*call)(nil), 0
	latestByMember := map[uint64]*call{}
	for _, c := range byStart {
		for ; next < len(byEnd) && byEnd[next].endedAt < c.startedAt; next++ {
			ended := byEnd[next]
			if at, ok := position(ended); ok && ended.outcome == done && at > floor {
				floor, highest = at, ended
			}
			if before := latestByMember[ended.member]; ended.outcome == done && (before == nil || ended.revision > before.revision) {
				latestByMember[ended.member] = ended
			}
		}
		at, ok := position(c)
		if !ok {
			continue
		}
		if c.serializable {
			if before := latestByMember[c.member]; before != nil && before.revision > c.revision {
				if left[c.member] > 0 {
					left[c.member]--
					latestByMember[c.member] = c
					continue
				}
				violations = append(violations, fmt.Sprintf("member %x went back from revision %d to %d (calls %d of worker %d and %d of worker %d)", c.member, before.revision, c.revision, before.number, before.worker, c.number, c.worker))
			}
			continue
		}
		if at < floor {
			violations = append(violations, fmt.Sprintf("%s is ordered at revision %d, but began after %s had ended at revision %d", c, at/2, highest, floor/2))
		}
	}
	return violations
}

// compare returns an error unless two watches saw the same events.
func compare(one, other []event) error {
	for i := range min(len(one), len(other)) {
		if one[i] != other[i] {
			return fmt.Errorf("event %d is %v for one and %v for the other", i, one[i], other[i])
		}
	}
	if len(one) != len(other) {
		return fmt.Errorf("one saw %d events, the other %d", len(one), len(other))
	}
	return nil
}
