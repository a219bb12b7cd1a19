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

func together(each func(place int)) {
	var all sync.WaitGroup
	for place := range executors {
		all.Add(1)
		go func() { defer all.Done(); each(place) }()
	}
	all.Wait()
}

// work has executors close processes, and what a cron starts each second, while servers come and go.
//
// No try of a process is given out twice, and none is closed by two. It tells each tenth of the way.
func work() {
	processes := must(strconv.Atoi(os.Args[4]))
	found()
	for place := range executors {
		executor(fmt.Sprint("e", place), "go")
	}
	together(func(place int) {
		for number := place; number < processes; number += executors {
			one := spec("count", "go")
			// A server may die with the news of a process on its way: then its time runs out.
			one.Args, one.MaxExecTime, one.Env = []any{number}, 20, map[string]string{"odd": "a\x00b"}
			must(servers[place%len(servers)].Submit(one, user))
		}
	})
	tick := spec("tick", "go")
	tick.Priority, tick.MaxExecTime = 1, 20
	cron := must(next().AddCron(core.CreateCron(colony, "tick", "* * * * * *", -1, false, must(workflow(tick).ToJSON())), user))
	var given, closed sync.Map
	var count, logs atomic.Int64
	together(func(place int) {
		own, at := key(fmt.Sprint("e", place)), place%len(servers)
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
			_, again := given.LoadOrStore(try, place)
			expect(!again, "given twice:", try)
			if !failed(servers[at].AddLog(process.ID, try, own)) {
				logs.Add(1)
			}
			for tries := 0; failed(servers[at].CloseWithOutput(process.ID, process.FunctionSpec.Args, own)); tries++ {
				expect(tries < 300, "cannot close", try)
			}
			_, again = closed.LoadOrStore(process.ID, place)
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
