package main

import (
	"context"
	"errors"
	"fmt"
	"io"
	"os"
	"strconv"
	"sync"
	"sync/atomic"
	"time"

	clientv3 "go.etcd.io/etcd/client/v3"
	"go.etcd.io/etcd/client/v3/concurrency"
)

const (
	contendPrefix   = "contend/"
	counterPrefix   = contendPrefix + "counter/"
	locks           = 2
	lockers         = 6
	candidates      = 3
	sessionTTL      = 5 // seconds
	shortLeaseTTL   = 4 // seconds
	renewedLeaseTTL = 20
	watchers        = 3
	contendTimeout  = 20 * time.Second
	// The timeout, after the last fault, for leases to expire, for every kind of operation to succeed once,
	// and for watches to catch up. It is generous so that a slow machine does not fail the test.
	contendSettleTimeout = 300 * time.Second
)

// contention is the state shared by the workers of one run: statistics and violations.
type contention struct {
	mu         sync.Mutex
	violations []string
	// For each counter and value, the worker whose increment to that value was acknowledged.
	raised map[string]map[int64]string

	acquired, elected, expired, renewed, failed, events, lagged atomic.Int64
	latestExpiry                                                atomic.Int64
}

func (c *contention) violation(format string, args ...any) {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.violations = append(c.violations, fmt.Sprintf(format, args...))
}

// raise records that who incremented a counter to value. Two increments to the same value mean that two
// workers held the lock at the same time.
func (c *contention) raise(counter string, value int64, who string) {
	c.mu.Lock()
	defer c.mu.Unlock()
	byValue := c.raised[counter]
	if byValue == nil {
		byValue = map[int64]string{}
		c.raised[counter] = byValue
	}
	if other, twice := byValue[value]; twice {
		c.violations = append(c.violations, fmt.Sprintf("%s was raised to %d by %s and by %s: both held the lock", counter, value, other, who))
	}
	byValue[value] = who
}

// sawAll reports whether every kind of operation has succeeded at least once.
func (c *contention) sawAll() bool {
	return min(c.acquired.Load(), c.elected.Load(), c.expired.Load(), c.renewed.Load(), c.events.Load()) > 0
}

// contend exercises locks, elections, leases and watches until standard input closes and each has worked at
// least once, then checks the results. While the leader keeps changing, no lease may expire, because each new
// leader restarts its TTL.
func contend(o options) error {
	ctx, stop := context.WithCancel(context.Background())
	c := &contention{raised: map[string]map[int64]string{}}
	go func() {
		defer stop()
		_, _ = io.Copy(io.Discard, os.Stdin)
		for deadline := time.Now().Add(contendSettleTimeout); !c.sawAll() && time.Now().Before(deadline); {
			time.Sleep(50 * time.Millisecond)
		}
	}()
	var workers sync.WaitGroup
	start := func(number int, work func(context.Context, *clientv3.Client, *contention, int)) error {
		client, err := dialFastRetry(rotate(o.endpoints, number)...)
		if err != nil {
			return err
		}
		workers.Add(1)
		go func() {
			defer workers.Done()
			defer client.Close()
			work(ctx, client, c, number)
		}()
		return nil
	}
	for number := range lockers {
		if err := start(number, locker); err != nil {
			return err
		}
	}
	for number := range candidates {
		if err := start(number, candidate); err != nil {
			return err
		}
		if err := start(number, leaseholder); err != nil {
			return err
		}
		if err := start(number, leaseRenewer); err != nil {
			return err
		}
	}
	// Watchers outlive the other workers, so they must see all writes. The channel is buffered because a
	// watcher that failed early never receives the final revision.
	seen, watched := make(chan error, watchers), make(chan int64, watchers)
	for number := range watchers {
		go func() { seen <- watchCounters(o, c, number, watched) }()
	}
	go progress(ctx, c)
	workers.Wait()
	head, err := settle(o)
	if err != nil {
		return err
	}
	for range watchers {
		watched <- head
	}
	for range watchers {
		if err := <-seen; err != nil {
			c.violation("%v", err)
		}
	}
	if err := c.checkCounters(o); err != nil {
		return err
	}
	return c.report()
}

// progress periodically prints the number of lock acquisitions. The harness waits on these lines.
func progress(ctx context.Context, c *contention) {
	for ctx.Err() == nil {
		fmt.Printf("acquired %d\n", c.acquired.Load())
		sleep(ctx, 200*time.Millisecond)
	}
}

func (c *contention) report() error {
	c.mu.Lock()
	defer c.mu.Unlock()
	fmt.Printf("contend: %d locks held, %d terms of elected leaders, %d leases expired (the latest %d ms after its TTL), %d keep-alives, %d failed requests, %d events on %d watches (%d restarts after compaction), %d violations\n",
		c.acquired.Load(), c.elected.Load(), c.expired.Load(), c.latestExpiry.Load(), c.renewed.Load(), c.failed.Load(), c.events.Load(), watchers, c.lagged.Load(), len(c.violations))
	for _, violation := range c.violations {
		fmt.Fprintln(os.Stderr, "violation:", violation)
	}
	return errors.Join(
		expect(len(c.violations) == 0, "%d violations", len(c.violations)),
		expect(c.acquired.Load() > 0, "no lock was ever held"),
		expect(c.elected.Load() > 0, "no candidate was ever elected"),
		expect(c.expired.Load() > 0, "no lease expired"),
		expect(c.renewed.Load() > 0, "no lease was kept alive"),
		expect(c.events.Load() > 0, "no watch saw anything"),
	)
}

func sleep(ctx context.Context, pause time.Duration) {
	select {
	case <-ctx.Done():
	case <-time.After(pause):
	}
}

func bounded(ctx context.Context) (context.Context, context.CancelFunc) {
	return context.WithTimeout(ctx, contendTimeout)
}

// locker repeatedly acquires a lock and increments a counter, on condition that it still owns the lock.
func locker(ctx context.Context, client *clientv3.Client, c *contention, number int) {
	name := strconv.Itoa(number % locks)
	counter := counterPrefix + "lock-" + name
	for ctx.Err() == nil {
		session, err := concurrency.NewSession(client, concurrency.WithTTL(sessionTTL), concurrency.WithContext(ctx))
		if err != nil {
			c.failed.Add(1)
			sleep(ctx, 20*time.Millisecond)
			continue
		}
		for ctx.Err() == nil && alive(session) {
			mutex := concurrency.NewMutex(session, contendPrefix+"lock/"+name)
			call, cancel := bounded(ctx)
			if err := mutex.Lock(call); err != nil {
				cancel()
				c.failed.Add(1)
				break
			}
			c.acquired.Add(1)
			increment(call, client, c, counter, fmt.Sprintf("locker %d", number), mutex.IsOwner())
			cancel()
			call, cancel = bounded(context.Background())
			err := mutex.Unlock(call)
			cancel()
			if err != nil {
				break
			}
		}
		// If the request fails, the lock is held until the session's lease expires, as if the client had
		// crashed.
		_ = session.Close()
	}
}

func alive(session *concurrency.Session) bool {
	select {
	case <-session.Done():
		return false
	default:
		return true
	}
}

// increment adds one to counter in a transaction that is conditional on owner.
func increment(ctx context.Context, client *clientv3.Client, c *contention, counter, who string, owner clientv3.Cmp) {
	got, err := client.Get(ctx, counter)
	if err != nil {
		c.failed.Add(1)
		return
	}
	value := int64(0)
	if len(got.Kvs) == 1 {
		if value, err = strconv.ParseInt(string(got.Kvs[0].Value), 10, 64); err != nil {
			c.violation("%s holds %q", counter, got.Kvs[0].Value)
			return
		}
	}
	response, err := client.Txn(ctx).If(owner).Then(clientv3.OpPut(counter, strconv.FormatInt(value+1, 10))).Commit()
	switch {
	case err != nil:
		c.failed.Add(1)
	case response.Succeeded:
		c.raise(counter, value+1, who)
	}
}

// candidate repeatedly campaigns, increments a counter as leader, and resigns.
func candidate(ctx context.Context, client *clientv3.Client, c *contention, number int) {
	who := fmt.Sprintf("candidate %d", number)
	for ctx.Err() == nil {
		session, err := concurrency.NewSession(client, concurrency.WithTTL(sessionTTL), concurrency.WithContext(ctx))
		if err != nil {
			c.failed.Add(1)
			sleep(ctx, 20*time.Millisecond)
			continue
		}
		election := concurrency.NewElection(session, contendPrefix+"election")
		call, cancel := bounded(ctx)
		if err := election.Campaign(call, who); err != nil {
			c.failed.Add(1)
		} else {
			c.elected.Add(1)
			owner := clientv3.Compare(clientv3.CreateRevision(election.Key()), "=", election.Rev())
			increment(call, client, c, counterPrefix+"election", who, owner)
			_ = election.Resign(call)
		}
		cancel()
		_ = session.Close()
	}
}

// leaseholder grants short leases and checks that they expire, but never early.
func leaseholder(ctx context.Context, client *clientv3.Client, c *contention, number int) {
	for seq := 0; ctx.Err() == nil; seq++ {
		key := fmt.Sprintf("%slease/%d/%d", contendPrefix, number, seq)
		requestedAt := time.Now()
		call, cancel := bounded(ctx)
		lease, err := client.Grant(call, shortLeaseTTL)
		if err == nil {
			_, err = client.Put(call, key, "x", clientv3.WithLease(lease.ID))
		}
		cancel()
		if err != nil {
			c.failed.Add(1)
			sleep(ctx, 20*time.Millisecond)
			continue
		}
		// The lease started after the request was sent, so the key must exist at least until this time.
		due := requestedAt.Add(shortLeaseTTL * time.Second)
		// Each new leader restarts the TTL, so a lease can survive as long as the leader keeps changing. It
		// must expire after the last fault.
		var faultsEndedAt time.Time
		for {
			call, cancel := bounded(context.Background())
			got, err := client.Get(call, key)
			cancel()
			now := time.Now()
			if err == nil && len(got.Kvs) == 0 {
				if now.Before(due) {
					c.violation("%s was gone %v before its lease of %d s was due", key, due.Sub(now), shortLeaseTTL)
				}
				c.expired.Add(1)
				late := now.Sub(due).Milliseconds()
				for old := c.latestExpiry.Load(); late > old && !c.latestExpiry.CompareAndSwap(old, late); old = c.latestExpiry.Load() {
				}
				break
			}
			if ctx.Err() != nil && faultsEndedAt.IsZero() {
				faultsEndedAt = now
			}
			if !faultsEndedAt.IsZero() && now.Sub(faultsEndedAt) > shortLeaseTTL*time.Second+contendSettleTimeout {
				c.violation("%s still exists %v after the last fault, although its TTL was %d s", key, now.Sub(faultsEndedAt), shortLeaseTTL)
				break
			}
			time.Sleep(50 * time.Millisecond)
		}
	}
}

// leaseRenewer keeps a lease alive. After each acknowledged keep-alive, the key must exist for a full TTL.
func leaseRenewer(ctx context.Context, client *clientv3.Client, c *contention, number int) {
	for seq := 0; ctx.Err() == nil; seq++ {
		key := fmt.Sprintf("%skept/%d/%d", contendPrefix, number, seq)
		requestedAt := time.Now()
		call, cancel := bounded(ctx)
		lease, err := client.Grant(call, renewedLeaseTTL)
		if err == nil {
			_, err = client.Put(call, key, "x", clientv3.WithLease(lease.ID))
		}
		cancel()
		if err != nil {
			c.failed.Add(1)
			sleep(ctx, 20*time.Millisecond)
			continue
		}
		until := requestedAt.Add(renewedLeaseTTL * time.Second)
		for ctx.Err() == nil {
			requestedAt := time.Now()
			call, cancel := context.WithTimeout(ctx, 2*time.Second)
			response, err := client.KeepAliveOnce(call, lease.ID)
			cancel()
			if err == nil && response.TTL > 0 {
				c.renewed.Add(1)
				until = requestedAt.Add(time.Duration(response.TTL) * time.Second)
			} else {
				c.failed.Add(1)
			}
			call, cancel = context.WithTimeout(ctx, 2*time.Second)
			got, err := client.Get(call, key)
			cancel()
			if err == nil && len(got.Kvs) == 0 {
				if now := time.Now(); now.Before(until) {
					c.violation("%s was gone %v before the end of its lease, which was kept alive", key, until.Sub(now))
				}
				break
			}
			sleep(ctx, 300*time.Millisecond)
		}
	}
}

// watchCounters watches all counters up to the given revision, and checks that it sees each version once, in
// order.
func watchCounters(o options, c *contention, number int, until <-chan int64) error {
	client, err := dialFastRetry(rotate(o.endpoints, number)...)
	if err != nil {
		return err
	}
	defer client.Close()
	ctx, cancel := context.WithCancel(context.Background())
	defer cancel()
	versions, last, lagged := map[string]int64{}, int64(0), false
	events := client.Watch(ctx, counterPrefix, clientv3.WithPrefix(), clientv3.WithRev(1), clientv3.WithProgressNotify())
	head, deadline := int64(-1), (<-chan time.Time)(nil)
	for head < 0 || last < head {
		select {
		case revision := <-until:
			head, deadline = revision, time.After(contendSettleTimeout)
		case <-deadline:
			return fmt.Errorf("watch %d saw events up to revision %d, not to %d", number, last, head)
		case response, open := <-events:
			if response.CompactRevision > last+1 {
				// The watcher was disconnected for so long that events it had not seen were compacted.
				last, versions, lagged = response.CompactRevision-1, map[string]int64{}, true
				c.lagged.Add(1)
				events = client.Watch(ctx, counterPrefix, clientv3.WithPrefix(), clientv3.WithRev(response.CompactRevision), clientv3.WithProgressNotify())
				continue
			}
			if isLearnerError(response.Err()) {
				sleep(ctx, 50*time.Millisecond)
				events = client.Watch(ctx, counterPrefix, clientv3.WithPrefix(), clientv3.WithRev(last+1), clientv3.WithProgressNotify())
				continue
			}
			if err := response.Err(); err != nil {
				return fmt.Errorf("watch %d ended: %w", number, err)
			}
			if !open {
				return fmt.Errorf("watch %d was closed", number)
			}
			for _, event := range response.Events {
				key := string(event.Kv.Key)
				if event.Kv.ModRevision < last {
					return fmt.Errorf("watch %d went back from revision %d to %d", number, last, event.Kv.ModRevision)
				}
				if before, seen := versions[key]; event.Kv.Version != before+1 && (seen || !lagged) {
					return fmt.Errorf("watch %d saw version %d of %s after version %d", number, event.Kv.Version, key, versions[key])
				}
				versions[key], last = event.Kv.Version, event.Kv.ModRevision
				c.events.Add(1)
			}
		}
	}
	return nil
}

// settle makes a final counter write and returns its revision, which the watches must reach.
func settle(o options) (int64, error) {
	client, err := dial(o.endpoints...)
	if err != nil {
		return 0, err
	}
	defer client.Close()
	deadline := time.Now().Add(contendSettleTimeout)
	for {
		ctx, cancel := context.WithTimeout(context.Background(), 5*time.Second)
		put, err := client.Put(ctx, counterPrefix+"end", "1")
		cancel()
		if err == nil {
			return put.Header.Revision, nil
		}
		if time.Now().After(deadline) {
			return 0, fmt.Errorf("the cluster accepts no write %v after the end: %w", contendSettleTimeout, err)
		}
		time.Sleep(100 * time.Millisecond)
	}
}

// checkCounters verifies that the counters include every acknowledged increment.
func (c *contention) checkCounters(o options) error {
	client, err := dial(o.endpoints...)
	if err != nil {
		return err
	}
	defer client.Close()
	ctx, cancel := context.WithTimeout(context.Background(), contendSettleTimeout)
	defer cancel()
	c.mu.Lock()
	defer c.mu.Unlock()
	for counter, raised := range c.raised {
		got, err := client.Get(ctx, counter)
		if err != nil {
			return err
		}
		highest := int64(0)
		for value := range raised {
			highest = max(highest, value)
		}
		value := int64(-1)
		if len(got.Kvs) == 1 {
			if value, err = strconv.ParseInt(string(got.Kvs[0].Value), 10, 64); err != nil {
				return err
			}
		}
		if value < highest {
			c.violations = append(c.violations, fmt.Sprintf("%s holds %d, %d was acknowledged", counter, value, highest))
		}
	}
	return nil
}
