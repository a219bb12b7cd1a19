package main

import (
	"context"
	"fmt"
	"sort"
	"strings"
	"sync"
	"time"

	clientv3 "go.etcd.io/etcd/client/v3"
)

// historyWatch watches all keys from the first revision, across member failures.
type historyWatch struct {
	name   string
	mu     sync.Mutex
	events []event
	last   int64
	failed error
}

// watchAll starts one watch that can fail over between all members, and one pinned to each member.
func (c *chaosRun) watchAll(o options) ([]*historyWatch, error) {
	var all []*historyWatch
	start := func(name string, endpoints []string) error {
		client, err := dialFastRetry(endpoints...)
		if err != nil {
			return err
		}
		f := &historyWatch{name: name}
		all = append(all, f)
		// The goroutine runs until the process exits.
		go f.follow(client)
		return nil
	}
	if err := start("of all members", o.endpoints); err != nil {
		return nil, err
	}
	for _, endpoint := range o.endpoints {
		if err := start("of "+endpoint, []string{endpoint}); err != nil {
			return nil, err
		}
	}
	return all, nil
}

func (f *historyWatch) follow(client *clientv3.Client) {
	for again := true; again; {
		again = false
		responses := client.Watch(context.Background(), chaosPrefix, clientv3.WithPrefix(), clientv3.WithRev(f.seen()+1))
		for response := range responses {
			if isLearnerError(response.Err()) {
				again = true
				continue
			}
			f.mu.Lock()
			if f.failed == nil {
				f.failed = f.take(response)
			}
			f.mu.Unlock()
		}
		time.Sleep(50 * time.Millisecond)
	}
	f.mu.Lock()
	defer f.mu.Unlock()
	if f.failed == nil {
		f.failed = fmt.Errorf("it was closed after revision %d", f.last)
	}
}

// isLearnerError reports whether a member rejected a watch because it is a learner, as a member is just after
// it has been added again. It accepts the watch once it is promoted.
func isLearnerError(err error) bool {
	return err != nil && strings.Contains(err.Error(), "rpc not supported for learner")
}

// take records the events of a response. All events of a revision must arrive in one response, and revisions
// must increase.
func (f *historyWatch) take(response clientv3.WatchResponse) error {
	if err := response.Err(); err != nil {
		return fmt.Errorf("it ended after revision %d: %w", f.last, err)
	}
	before := f.last
	for _, got := range response.Events {
		e := event{revision: got.Kv.ModRevision, key: string(got.Kv.Key)}
		if e.revision <= before {
			return fmt.Errorf("it saw revision %d of %s after a response that went up to %d", e.revision, e.key, before)
		}
		if e.revision < f.last {
			return fmt.Errorf("it saw revision %d of %s after %d", e.revision, e.key, f.last)
		}
		if got.Type == clientv3.EventTypePut {
			number, err := writer(string(got.Kv.Value))
			if err != nil {
				return fmt.Errorf("%s at revision %d: %w", e.key, e.revision, err)
			}
			e.writer = number
		}
		f.events, f.last = append(f.events, e), e.revision
	}
	return nil
}

// seen returns the revision of the last event received.
func (f *historyWatch) seen() int64 {
	f.mu.Lock()
	defer f.mu.Unlock()
	return f.last
}

// until returns the events received so far, up to and including revision.
func (f *historyWatch) until(revision int64) []event {
	f.mu.Lock()
	defer f.mu.Unlock()
	end := sort.Search(len(f.events), func(i int) bool { return f.events[i].revision > revision })
	return f.events[:end:end]
}

// waitFor waits until the watch has received the revision head.
func (f *historyWatch) waitFor(head int64, deadline time.Time) error {
	for {
		f.mu.Lock()
		last, failed := f.last, f.failed
		f.mu.Unlock()
		switch {
		case failed != nil:
			return fmt.Errorf("watch %s: %w", f.name, failed)
		case last >= head:
			return nil
		case time.Now().After(deadline):
			return fmt.Errorf("watch %s saw events up to revision %d, not to %d", f.name, last, head)
		}
		time.Sleep(20 * time.Millisecond)
	}
}
