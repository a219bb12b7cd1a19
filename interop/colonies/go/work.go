package main

import (
	"fmt"
	"os"
	"strconv"
	"sync"
	"sync/atomic"
	"time"

	"github.com/colonyos/colonies/pkg/core"
)

const executors = 8

func runConcurrently(each func(index int)) {
	var all sync.WaitGroup
	for index := range executors {
		all.Add(1)
		go func() { defer all.Done(); each(index) }()
	}
	all.Wait()
}

// work runs executors that close the submitted processes, and those that a cron starts every second, while
// servers are stopped and restarted.
//
// It checks that no attempt of a process is assigned twice and that no process is closed twice. It prints
// progress after each tenth.
func work() {
	processes := must(strconv.Atoi(os.Args[4]))
	createColony()
	for index := range executors {
		executor(fmt.Sprint("e", index), "go")
	}
	runConcurrently(func(index int) {
		for number := index; number < processes; number += executors {
			one := spec("count", "go")
			// If a server dies before it delivers an assignment, the process is retried after MaxExecTime.
			one.Args, one.MaxExecTime, one.Env = []any{number}, 20, map[string]string{"odd": "a\x00b"}
			must(servers[index%len(servers)].Submit(one, user))
		}
	})
	tick := spec("tick", "go")
	tick.Priority, tick.MaxExecTime = 1, 20
	cron := must(next().AddCron(core.CreateCron(colony, "tick", "* * * * * *", -1, false, must(workflow(tick).ToJSON())), user))
	var assigned, closed sync.Map
	var count, logs atomic.Int64
	runConcurrently(func(index int) {
		own, at := key(fmt.Sprint("e", index)), index%len(servers)
		failed := func(err error) bool {
			if err != nil {
				at = (at + 1) % len(servers)
				time.Sleep(100 * time.Millisecond)
			}
			return err != nil
		}
		for count.Load() < int64(processes) {
			process, err := servers[at].Assign(colony, 1, "", "", own)
			if failed(err) {
				continue
			}
			try := fmt.Sprint(process.ID, " ", process.Retries)
			_, again := assigned.LoadOrStore(try, index)
			expect(!again, "assigned twice:", try)
			if !failed(servers[at].AddLog(process.ID, try, own)) {
				logs.Add(1)
			}
			for tries := 0; failed(servers[at].CloseWithOutput(process.ID, process.FunctionSpec.Args, own)); tries++ {
				expect(tries < 300, "cannot close", try)
			}
			_, again = closed.LoadOrStore(process.ID, index)
			expect(!again, "closed twice:", try)
			if process.FunctionSpec.FuncName == "count" {
				if done := int(count.Add(1)); done%(processes/10) == 0 {
					fmt.Println("tenths closed:", done/(processes/10))
				}
			}
		}
	})
	for tries := 0; next().RemoveCron(cron.ID, user) != nil; tries++ {
		expect(tries < len(servers), "cannot remove the cron")
	}
	fmt.Println("logs:", logs.Load())
}
