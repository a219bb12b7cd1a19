package main

import (
	"bufio"
	"context"
	"errors"
	"fmt"
	"os"
	"sync"
	"sync/atomic"
	"time"

	clientv3 "go.etcd.io/etcd/client/v3"
	"go.etcd.io/etcd/client/v3/concurrency"
)

// snet-daemon's settings: a session TTL of 10 s and a request timeout of 3 s.
const (
	sessionTTLSeconds = 10
	daemonTimeout     = 3 * time.Second
	daemonRoot        = "sepolia/org/Z3JvdXA=//payment-channel/storage/"
)

// snetd makes snet-daemon's calls until standard input closes, while members are stopped and restarted. It
// prints one line per round. At the end, every counter must include all acknowledged increments.
func snetd(o options) error {
	ctx, stop := context.WithCancel(context.Background())
	defer stop()
	go func() {
		lines := bufio.NewScanner(os.Stdin)
		for lines.Scan() {
		}
		stop()
	}()
	for _, endpoint := range o.endpoints {
		if err := statusProbe(endpoint); err != nil {
			return fmt.Errorf("status probe: %w", err)
		}
	}
	if err := atomicCalls(o); err != nil {
		return err
	}
	var rounds sync.Mutex
	var locked, swapped, unknown atomic.Int64
	var daemons sync.WaitGroup
	failures := make(chan error, 3)
	for number := range 3 {
		client, err := dial(rotate(o.endpoints, number)...)
		if err != nil {
			return err
		}
		defer client.Close()
		daemons.Add(1)
		go func() {
			defer daemons.Done()
			for ctx.Err() == nil {
				if err := lockedPayment(client, &locked, &unknown); err != nil {
					failures <- err
					return
				}
				if err := incrementCounter(client, &swapped, &unknown); err != nil {
					failures <- err
					return
				}
				rounds.Lock()
				fmt.Println("round", locked.Load(), swapped.Load())
				rounds.Unlock()
			}
		}()
	}
	daemons.Wait()
	select {
	case err := <-failures:
		return err
	default:
	}
	return tally(o, locked.Load(), swapped.Load(), unknown.Load())
}

// statusProbe makes the status check that the daemon makes at startup.
func statusProbe(endpoint string) error {
	client, err := dial(endpoint)
	if err != nil {
		return err
	}
	defer client.Close()
	ctx, cancel := context.WithTimeout(context.Background(), callTimeout)
	defer cancel()
	status, err := client.Status(ctx, endpoint)
	if err != nil {
		return err
	}
	return expect(status.Version != "" && status.Leader != 0, "a version and a leader: %v", status)
}

// atomicCalls checks the kinds of comparison that the daemon's storage uses.
func atomicCalls(o options) error {
	client, err := dial(o.endpoints...)
	if err != nil {
		return err
	}
	defer client.Close()
	ctx, cancel := context.WithTimeout(context.Background(), 2*callTimeout)
	defer cancel()
	key, other := daemonRoot+"{ID: 42}", daemonRoot+"{ID:11/P}|a=b"
	value := string([]byte{0, 0xff, '\n', 0x80})
	absent := []clientv3.Cmp{clientv3.Compare(clientv3.CreateRevision(key), "=", 0)}
	commit := func(conditions []clientv3.Cmp, ops ...clientv3.Op) (*clientv3.TxnResponse, error) {
		return client.Txn(ctx).If(conditions...).Then(ops...).Else(clientv3.OpGet(key), clientv3.OpGet(other)).Commit()
	}
	first, err := commit(absent, clientv3.OpPut(key, value), clientv3.OpPut(other, value))
	if err != nil {
		return err
	}
	again, err := commit(absent, clientv3.OpPut(key, "lost"))
	if err != nil {
		return err
	}
	if err := expect(first.Succeeded && !again.Succeeded, "put if absent happens once"); err != nil {
		return err
	}
	read := again.Responses[0].GetResponseRange().Kvs
	if err := expect(len(read) == 1 && string(read[0].Value) == value, "the existing value: %v", read); err != nil {
		return err
	}
	unchanged := []clientv3.Cmp{
		clientv3.Compare(clientv3.ModRevision(key), "=", read[0].ModRevision),
		clientv3.Compare(clientv3.Value(other), "=", value),
		clientv3.Compare(clientv3.CreateRevision(daemonRoot+"none"), "=", 0),
	}
	swapped, err := commit(unchanged, clientv3.OpPut(key, "next"))
	if err != nil {
		return err
	}
	stale, err := commit(unchanged, clientv3.OpPut(key, "lost"))
	if err != nil {
		return err
	}
	if err := expect(swapped.Succeeded && !stale.Succeeded, "a swap happens once"); err != nil {
		return err
	}
	listed, err := client.Get(ctx, daemonRoot, clientv3.WithPrefix())
	if err != nil {
		return err
	}
	return expect(len(listed.Kvs) == 2 && string(listed.Kvs[0].Key) == key && string(listed.Kvs[0].Value) == "next",
		"keys with '//', '{', '|' and '=' are preserved: %v", listed.Kvs)
}

// isTransient reports whether a member failure could explain err. Any error could.
func isTransient(err error) bool { return err != nil }

// lockedPayment acquires the daemon's mutex in a new session and updates the channel with a read and a put.
// Only the mutex prevents a lost update: the put is a transaction that is conditional on owning it.
func lockedPayment(client *clientv3.Client, done, unknown *atomic.Int64) error {
	session, err := concurrency.NewSession(client, concurrency.WithTTL(sessionTTLSeconds))
	if isTransient(err) {
		return nil
	}
	defer session.Close()
	ctx, cancel := context.WithTimeout(context.Background(), 60*time.Second)
	defer cancel()
	mutex := concurrency.NewMutex(session, daemonRoot+"lock/42")
	if isTransient(mutex.Lock(ctx)) {
		return nil
	}
	defer func() { _ = mutex.Unlock(ctx) }()
	if err := add(client, daemonRoot+"spent", done, unknown, mutex.IsOwner()); err != nil {
		if errors.Is(err, errRaced) {
			own, err := client.Get(ctx, mutex.Key())
			if isTransient(err) || len(own.Kvs) == 0 || own.Kvs[0].CreateRevision != mutex.Header().Revision {
				// The session has expired, so another client may hold the mutex.
				return nil
			}
			return errors.New("two clients held the mutex at the same time, both with its key in place")
		}
		return err
	}
	return nil
}

// incrementCounter mirrors the daemon's ExecuteTransaction: it retries a compare-and-swap until it succeeds.
func incrementCounter(client *clientv3.Client, done, unknown *atomic.Int64) error {
	for {
		err := add(client, daemonRoot+"free-calls", done, unknown)
		if !errors.Is(err, errRaced) {
			return err
		}
	}
}

var errRaced = errors.New("the key was changed concurrently")

// add increments a counter if it is not changed concurrently and the conditions hold.
func add(client *clientv3.Client, key string, done, unknown *atomic.Int64, conditions ...clientv3.Cmp) error {
	ctx, cancel := context.WithTimeout(context.Background(), daemonTimeout)
	defer cancel()
	found, err := client.Get(ctx, key)
	if isTransient(err) {
		return nil
	}
	var value, revision int64
	if len(found.Kvs) > 0 {
		revision = found.Kvs[0].ModRevision
		if _, err := fmt.Sscan(string(found.Kvs[0].Value), &value); err != nil {
			return err
		}
	}
	same := clientv3.Compare(clientv3.ModRevision(key), "=", revision)
	response, err := client.Txn(ctx).If(append(conditions, same)...).
		Then(clientv3.OpPut(key, fmt.Sprint(value+1))).Else(clientv3.OpGet(key)).Commit()
	if isTransient(err) {
		unknown.Add(1)
		return nil
	}
	if response.Succeeded {
		done.Add(1)
		return nil
	}
	now := response.Responses[0].GetResponseRange().Kvs
	if len(conditions) > 0 && (len(now) == 0 && revision == 0 || len(now) > 0 && now[0].ModRevision == revision) {
		// The session expired, and the mutex's condition prevented the write.
		return nil
	}
	return errRaced
}

// tally compares the counters with the acknowledged increments. Increments without a response may or may not
// be included.
func tally(o options, locked, swapped, unknown int64) error {
	client, err := dial(o.endpoints...)
	if err != nil {
		return err
	}
	defer client.Close()
	ctx, cancel := context.WithTimeout(context.Background(), 2*callTimeout)
	defer cancel()
	total := int64(0)
	for _, key := range []string{"spent", "free-calls"} {
		found, err := client.Get(ctx, daemonRoot+key)
		if err != nil {
			return err
		}
		if err := expect(len(found.Kvs) == 1, "%s must exist", key); err != nil {
			return err
		}
		var value int64
		if _, err := fmt.Sscan(string(found.Kvs[0].Value), &value); err != nil {
			return err
		}
		total += value
	}
	acknowledged := locked + swapped
	fmt.Printf("snetd: %d payments under the mutex and %d free calls acknowledged, %d without a response; the counters hold %d\n",
		locked, swapped, unknown, total)
	return expect(locked > 0 && swapped > 0 && acknowledged <= total && total <= acknowledged+unknown,
		"the counters hold what was acknowledged")
}
