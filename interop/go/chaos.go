package main

import (
	"bufio"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"math/rand/v2"
	"os"
	"sort"
	"strconv"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	clientv3 "go.etcd.io/etcd/client/v3"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"
)

const (
	chaosPrefix        = "chaos/"
	chaosMarker        = chaosPrefix + "marker"
	chaosRegisters     = 12
	chaosPinned        = 2 // workers per member that use only that member
	chaosRoaming       = 4 // workers that may use any member
	chaosTimeout       = 3 * time.Second
	chaosPause         = 10 * time.Millisecond // the longest pause between two calls of a worker
	chaosRetention     = 60 * time.Second      // history younger than this is not compacted
	chaosCompaction    = 5 * time.Second
	chaosSettleTimeout = 300 * time.Second // for writes, reads and watches to complete after the last fault
)

// chaosRun is the state shared by the workers of one run.
type chaosRun struct {
	begin      time.Time
	next       atomic.Int64
	mu         sync.Mutex
	calls      []*call
	violations []string
	failed     map[string]int
	// The number of writes that each member acknowledged to its pinned workers.
	acknowledgedWrites []atomic.Int64
	// The highest revision returned to any client.
	head        atomic.Int64
	compactions atomic.Int64
	// How often each member restarted and then had no leader for so long that its serializable reads may go
	// backwards.
	alone []int
}

func (c *chaosRun) violation(format string, args ...any) {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.violations = append(c.violations, fmt.Sprintf(format, args...))
}

// chaos reads, writes and watches until standard input closes, then checks the history for linearizability.
//
// An input line "alone N N N" gives, for each member, how often it restarted and had no leader for so long
// that it served reads from its local state, which may be older than what it served before.
func chaos(o options) error {
	ctx, stop := context.WithCancel(context.Background())
	c := &chaosRun{
		begin: time.Now(), failed: map[string]int{}, acknowledgedWrites: make([]atomic.Int64, len(o.endpoints)), alone: make([]int, len(o.endpoints)),
	}
	go func() {
		defer stop()
		for lines := bufio.NewScanner(os.Stdin); lines.Scan(); {
			c.handleInput(lines.Text())
		}
	}()
	var workers sync.WaitGroup
	start := func(endpoints []string, number, pinned int) error {
		client, err := dialFastRetry(endpoints...)
		if err != nil {
			return err
		}
		workers.Add(1)
		go func() {
			defer workers.Done()
			defer client.Close()
			c.work(ctx, client, number, pinned)
		}()
		return nil
	}
	for number := range chaosPinned * len(o.endpoints) {
		index := number % len(o.endpoints)
		if err := start(o.endpoints[index:index+1], number, index); err != nil {
			return err
		}
	}
	for number := range chaosRoaming {
		if err := start(rotate(o.endpoints, number), 1000+number, -1); err != nil {
			return err
		}
	}
	watches, err := c.watchAll(o)
	if err != nil {
		return err
	}
	go c.compact(ctx, o, watches)
	go c.progress(ctx)
	workers.Wait()
	if head, err := c.settle(o, watches); err != nil {
		c.violation("%v", err)
	} else {
		c.violations = append(c.violations, checkHistory(c.calls, watches[0].until(head), c.allowedRegressions())...)
	}
	return c.report(o, watches)
}

// progress periodically prints how many writes each member has acknowledged. The harness waits on these
// lines.
func (c *chaosRun) progress(ctx context.Context) {
	for ctx.Err() == nil {
		line := "answered"
		for index := range c.acknowledgedWrites {
			line += fmt.Sprintf(" %d", c.acknowledgedWrites[index].Load())
		}
		fmt.Println(line)
		sleep(ctx, 100*time.Millisecond)
	}
}

// handleInput processes one line of standard input.
func (c *chaosRun) handleInput(line string) {
	c.mu.Lock()
	defer c.mu.Unlock()
	numbers, found := strings.CutPrefix(line, "alone ")
	for index, number := range strings.Fields(numbers) {
		times, err := strconv.Atoi(number)
		if !found || err != nil || index >= len(c.alone) {
			c.violations = append(c.violations, fmt.Sprintf("unexpected input line %q", line))
			return
		}
		c.alone[index] = times
	}
}

// allowedRegressions returns, by member ID, how often each member's revision may go backwards.
func (c *chaosRun) allowedRegressions() map[uint64]int {
	byMember := map[uint64]int{}
	for _, call := range c.calls {
		if index := call.worker; index >= 0 && index < chaosPinned*len(c.alone) && call.member != 0 {
			byMember[call.member] = c.alone[index%len(c.alone)]
		}
	}
	return byMember
}

func (c *chaosRun) now() int64 { return int64(time.Since(c.begin)) }

// work makes calls in sequence until ctx is done.
func (c *chaosRun) work(ctx context.Context, client *clientv3.Client, number, pinned int) {
	random := rand.New(rand.NewPCG(uint64(number), uint64(c.begin.UnixNano())))
	known := map[string]observation{}
	for ctx.Err() == nil {
		next := &call{number: c.next.Add(1), worker: number}
		run := c.chooseCall(next, random, known)
		// Not derived from ctx, so that a call in flight at the end of the run can finish.
		bounded, cancel := context.WithTimeout(context.Background(), chaosTimeout)
		next.startedAt = c.now()
		err := run(bounded, client)
		next.endedAt = c.now()
		cancel()
		c.record(next, err)
		if err == nil {
			for _, seen := range next.saw {
				known[seen.key] = seen
			}
			if pinned >= 0 && next.wrote {
				c.acknowledgedWrites[pinned].Add(1)
			}
		}
		sleep(ctx, time.Duration(random.Int64N(int64(chaosPause))))
	}
}

// record adds a call to the history.
func (c *chaosRun) record(op *call, err error) {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.calls = append(c.calls, op)
	if err == nil {
		for head := c.head.Load(); op.revision > head && !c.head.CompareAndSwap(head, op.revision); head = c.head.Load() {
		}
		return
	}
	var valueErr unknownValueError
	if errors.As(err, &valueErr) {
		c.violations = append(c.violations, fmt.Sprintf("%s: %v", op, err))
	}
	code := status.Code(err)
	var known rpctypes.EtcdError
	if errors.As(err, &known) {
		code = known.Code()
	}
	if errors.Is(err, rpctypes.ErrFutureRev) {
		c.violations = append(c.violations, fmt.Sprintf("%s failed with ErrFutureRev for a revision that had already been returned", op))
	}
	c.failed[fmt.Sprintf("%.90s", err.Error())]++
	// A full queue or an exceeded quota guarantees that the call had no effect.
	if code == codes.ResourceExhausted {
		op.outcome = rejected
	} else {
		op.outcome, op.endedAt = unknown, noResponse
	}
}

// unknownValueError reports a response with a value that no call wrote.
type unknownValueError struct{ error }

// chooseCall picks a random operation. It returns a function that runs the call and records its result.
func (c *chaosRun) chooseCall(op *call, random *rand.Rand, known map[string]observation) func(context.Context, *clientv3.Client) error {
	key := fmt.Sprintf("%sregister/%d", chaosPrefix, random.IntN(chaosRegisters))
	pair := []string{chaosPrefix + "pair/a", chaosPrefix + "pair/b"}
	write := func(keys ...string) {
		op.puts = keys
	}
	switch chance := random.IntN(100); {
	case chance < 30:
		op.kind = "put"
		write(key)
		return op.txn
	case chance < 34:
		op.kind = "put of a new key"
		write(fmt.Sprintf("%snew/%d", chaosPrefix, op.number))
		return op.txn
	case chance < 44:
		op.kind = "put of a pair"
		write(pair...)
		return op.txn
	case chance < 58:
		op.kind, op.compares, op.expected = "swap", true, known[key].writer
		op.sawAt = known[key].modified // the revision to compare with, until the response arrives
		write(key)
		return op.txn
	case chance < 63:
		op.kind, op.deletes = "delete", []string{key}
		write(chaosMarker)
		return op.txn
	case chance < 80:
		op.kind = "get"
		return func(ctx context.Context, client *clientv3.Client) error { return op.get(ctx, client, key) }
	case chance < 85:
		op.kind = "get of a pair"
		return func(ctx context.Context, client *clientv3.Client) error { return op.getBoth(ctx, client, pair) }
	case chance < 90:
		op.kind = "historical get"
		revision := max(1, c.head.Load()-random.Int64N(100))
		return func(ctx context.Context, client *clientv3.Client) error {
			return op.get(ctx, client, key, clientv3.WithRev(revision))
		}
	default:
		op.kind, op.serializable = "serializable get", true
		return func(ctx context.Context, client *clientv3.Client) error {
			return op.get(ctx, client, key, clientv3.WithSerializable())
		}
	}
}

// txn applies the call's puts and deletes if its comparison holds, and otherwise reads the key.
func (op *call) txn(ctx context.Context, client *clientv3.Client) error {
	text := value(op.number)
	if op.kind == "put" || op.kind == "put of a new key" {
		response, err := client.Put(ctx, op.puts[0], text)
		if err == nil {
			op.wrote, op.revision, op.member = true, response.Header.Revision, response.Header.MemberId
		}
		return err
	}
	var then []clientv3.Op
	for _, key := range op.puts {
		then = append(then, clientv3.OpPut(key, text))
	}
	for _, key := range op.deletes {
		then = append(then, clientv3.OpDelete(key))
	}
	txn := client.Txn(ctx)
	if op.compares {
		txn = txn.If(clientv3.Compare(clientv3.ModRevision(op.puts[0]), "=", op.sawAt))
	}
	txn = txn.Then(then...)
	if op.compares {
		txn = txn.Else(clientv3.OpGet(op.puts[0]))
	}
	response, err := txn.Commit()
	if err != nil {
		return err
	}
	op.wrote, op.revision, op.member, op.sawAt = response.Succeeded, response.Header.Revision, response.Header.MemberId, response.Header.Revision
	if !response.Succeeded {
		return op.observe(op.puts[0], (*clientv3.GetResponse)(response.Responses[0].GetResponseRange()))
	}
	return nil
}

func (op *call) get(ctx context.Context, client *clientv3.Client, key string, options ...clientv3.OpOption) error {
	response, err := client.Get(ctx, key, options...)
	if err != nil {
		return err
	}
	op.revision, op.member, op.sawAt = response.Header.Revision, response.Header.MemberId, response.Header.Revision
	if requested := clientv3.OpGet(key, options...).Rev(); requested > 0 {
		op.sawAt = requested
	}
	return op.observe(key, response)
}

func (op *call) getBoth(ctx context.Context, client *clientv3.Client, keys []string) error {
	response, err := client.Txn(ctx).Then(clientv3.OpGet(keys[0]), clientv3.OpGet(keys[1])).Commit()
	if err != nil {
		return err
	}
	op.revision, op.member, op.sawAt = response.Header.Revision, response.Header.MemberId, response.Header.Revision
	for index, key := range keys {
		if err := op.observe(key, (*clientv3.GetResponse)(response.Responses[index].GetResponseRange())); err != nil {
			return err
		}
	}
	return nil
}

// observe records the state of a key in a response.
func (op *call) observe(key string, response *clientv3.GetResponse) error {
	seen := observation{key: key}
	if len(response.Kvs) > 0 {
		number, err := writer(string(response.Kvs[0].Value))
		if err != nil {
			return unknownValueError{err}
		}
		seen.writer, seen.modified = number, response.Kvs[0].ModRevision
	}
	op.saw = append(op.saw, seen)
	return nil
}

// compact discards history that is older than chaosRetention and that every watch has seen. A watch can be
// disconnected for as long as its member takes to restart.
func (c *chaosRun) compact(ctx context.Context, o options, watches []*historyWatch) {
	client, err := dialFastRetry(o.endpoints...)
	if err != nil {
		return
	}
	defer client.Close()
	var heads []int64
	for ctx.Err() == nil {
		heads = append(heads, c.head.Load())
		if old := len(heads) - int(chaosRetention/chaosCompaction) - 1; old >= 0 {
			revision := heads[old]
			for _, watch := range watches {
				revision = min(revision, watch.seen())
			}
			if revision > 0 {
				call, cancel := context.WithTimeout(ctx, chaosTimeout)
				if _, err := client.Compact(call, revision); err == nil {
					c.compactions.Add(1)
				}
				cancel()
			}
		}
		sleep(ctx, chaosCompaction)
	}
}

// settle waits until every member responds and every watch has caught up, then verifies each member's data.
// It returns the last revision to check: calls without a response may still take effect after it.
func (c *chaosRun) settle(o options, watches []*historyWatch) (int64, error) {
	deadline := time.Now().Add(chaosSettleTimeout)
	head, err := c.writeLast(o, deadline)
	if err != nil {
		return 0, err
	}
	for _, watch := range watches {
		if err := watch.waitFor(head, deadline); err != nil {
			return 0, err
		}
	}
	for _, watch := range watches[1:] {
		if err := compare(watches[0].until(head), watch.until(head)); err != nil {
			return 0, fmt.Errorf("watches %s and %s differ: %w", watches[0].name, watch.name, err)
		}
	}
	t := newEventLog(watches[0].until(head))
	hashes := map[uint32][]string{}
	for _, endpoint := range o.endpoints {
		hash, err := verifyMember(endpoint, head, t)
		if err != nil {
			return 0, fmt.Errorf("%s: %w", endpoint, err)
		}
		hashes[hash] = append(hashes[hash], endpoint)
	}
	if len(hashes) != 1 {
		return 0, fmt.Errorf("hashes at revision %d differ: %v", head, hashes)
	}
	return head, nil
}

// writeLast makes a final put and returns its revision.
func (c *chaosRun) writeLast(o options, deadline time.Time) (int64, error) {
	client, err := dialFastRetry(o.endpoints...)
	if err != nil {
		return 0, err
	}
	defer client.Close()
	for {
		last := &call{number: c.next.Add(1), kind: "put", worker: -1, puts: []string{chaosMarker}}
		call, cancel := context.WithTimeout(context.Background(), chaosTimeout)
		last.startedAt = c.now()
		err := last.txn(call, client)
		last.endedAt = c.now()
		cancel()
		c.record(last, err)
		if err == nil {
			return last.revision, nil
		}
		if time.Now().After(deadline) {
			return 0, fmt.Errorf("the cluster accepted no write within %v of the end: %w", chaosSettleTimeout, err)
		}
		time.Sleep(100 * time.Millisecond)
	}
}

// verifyMember compares a member's data with what the watch reported, and returns the member's hash.
func verifyMember(endpoint string, revision int64, t eventLog) (uint32, error) {
	client, err := dialFastRetry(endpoint)
	if err != nil {
		return 0, err
	}
	defer client.Close()
	ctx, cancel := context.WithTimeout(context.Background(), chaosSettleTimeout)
	defer cancel()
	held := map[string]observation{}
	from, end := chaosPrefix, clientv3.GetPrefixRangeEnd(chaosPrefix)
	for more := true; more; {
		page, err := client.Get(ctx, from, clientv3.WithRange(end), clientv3.WithLimit(2000), clientv3.WithRev(revision))
		if err != nil {
			return 0, err
		}
		for _, kv := range page.Kvs {
			number, err := writer(string(kv.Value))
			if err != nil {
				return 0, fmt.Errorf("%s: %w", kv.Key, err)
			}
			held[string(kv.Key)] = observation{string(kv.Key), number, kv.ModRevision}
			from = string(kv.Key) + "\x00"
		}
		more = page.More
	}
	for key := range t.byKey {
		if right := t.observation(key, revision); held[key] != right && (right.writer != 0 || held[key].writer != 0) {
			return 0, fmt.Errorf("the member has %v at revision %d, but the watches reported %v", held[key], revision, right)
		}
	}
	for key := range held {
		if len(t.byKey[key]) == 0 {
			return 0, fmt.Errorf("the member has %s, which no watch reported", key)
		}
	}
	hash, err := client.HashKV(ctx, endpoint, revision)
	if err != nil {
		return 0, fmt.Errorf("HashKV: %w", err)
	}
	return hash.Hash, nil
}

func (c *chaosRun) report(o options, watches []*historyWatch) error {
	counts := map[string]*[3]int{}
	for _, op := range c.calls {
		if counts[op.kind] == nil {
			counts[op.kind] = &[3]int{}
		}
		counts[op.kind][op.outcome]++
	}
	fmt.Printf("operations: %d; succeeded, rejected, unknown outcome:\n", len(c.calls))
	for _, kind := range sorted(counts) {
		fmt.Printf("  %-18s %8d %6d %6d\n", kind, counts[kind][done], counts[kind][rejected], counts[kind][unknown])
	}
	fmt.Printf("watches: %d, each of %d events; %d compactions\n", len(watches), len(watches[0].until(noResponse)), c.compactions.Load())
	for _, reason := range sorted(c.failed) {
		fmt.Printf("  %6d x %s\n", c.failed[reason], reason)
	}
	fmt.Printf("history: %d violations\n", len(c.violations))
	const shown = 20
	for _, what := range c.violations[:min(shown, len(c.violations))] {
		fmt.Println("violation:", what)
	}
	if len(c.violations) == 0 {
		return expect(c.head.Load() > 0, "no call succeeded")
	}
	if o.out != "" {
		if err := c.save(o.out, watches); err != nil {
			return err
		}
		fmt.Println("history saved to", o.out)
	}
	return fmt.Errorf("%d violations", len(c.violations))
}

// save writes the calls and the events of all watches to a file, one JSON object per line.
func (c *chaosRun) save(path string, watches []*historyWatch) error {
	file, err := os.Create(path)
	if err != nil {
		return err
	}
	defer file.Close()
	out := bufio.NewWriter(file)
	lines := json.NewEncoder(out)
	for _, op := range c.calls {
		saw := []string{}
		for _, seen := range op.saw {
			saw = append(saw, fmt.Sprint(seen))
		}
		_ = lines.Encode(map[string]any{
			"call": op.number, "kind": op.kind, "worker": op.worker, "start": op.startedAt, "end": op.endedAt,
			"outcome": []string{"done", "rejected", "unknown"}[op.outcome], "puts": op.puts, "deletes": op.deletes,
			"wrote": op.wrote, "revision": op.revision, "member": fmt.Sprintf("%x", op.member), "saw": strings.Join(saw, " "),
			"sawAt": op.sawAt, "expected": op.expected,
		})
	}
	for _, watch := range watches {
		for _, e := range watch.until(noResponse) {
			_ = lines.Encode(map[string]any{"watch": watch.name, "revision": e.revision, "key": e.key, "writer": e.writer})
		}
	}
	return out.Flush()
}

func sorted[V any](entries map[string]V) []string {
	var keys []string
	for key := range entries {
		keys = append(keys, key)
	}
	sort.Strings(keys)
	return keys
}
