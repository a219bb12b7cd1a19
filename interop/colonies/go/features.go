package main

import (
	"encoding/json"
	"fmt"
	"os"

	"github.com/colonyos/colonies/pkg/core"
)

func take(name string) *core.Process {
	process := must(next().Assign(colony, 60, "", "", worker))
	expect(process.FunctionSpec.FuncName == name, "got", process.FunctionSpec.FuncName, "instead of", name)
	return process
}

// furnish creates objects of every kind, and leaves a workflow and a generator unfinished.
func furnish() {
	createColony()
	executor("worker", "go")
	executor("retired", "go")
	check(next().RemoveExecutor(colony, "retired", owner))
	must(next().AddLocation(&core.Location{ID: key("mine"), Name: "Mine", ColonyName: colony, Description: "deep", Long: 20.2, Lat: 67.8}, owner))
	must(next().AddFunction(&core.Function{ExecutorName: "worker", ExecutorType: "go", ColonyName: colony, FuncName: "rich"}, worker))

	rich := spec("rich", "go")
	rich.Args, rich.KwArgs, rich.Env = []any{"ä'\"", 1.5}, map[string]any{"Mixed": []any{true}}, map[string]string{"Path": "/x"}
	rich.Label, rich.Priority, rich.Conditions.CPU, rich.Conditions.Memory = "label", 2, "500m", "2Gi"
	rich.Conditions.ExecutorNames, rich.Conditions.GPU = []string{"worker"}, core.GPU{Name: "big", Count: 2, Memory: "8Mi"}
	must(next().Submit(rich, user))
	process := take("rich")
	check(next().AddLog(process.ID, "under way", worker))
	check(next().AddLogToExecutor(colony, "worker", "beside it", worker))
	pages := core.CreateAttribute(process.ID, colony, "", core.OUT, "pages", "7")
	must(next().AddAttribute(pages, worker))
	must(next().GetAttribute(pages.ID, user))
	check(next().CloseWithOutput(process.ID, []any{"done"}, worker))
	must(next().Submit(spec("broken", "go"), user))
	check(next().Fail(take("broken").ID, []string{"no, {luck}"}, worker))
	check(next().CancelProcess(must(next().Submit(spec("needless", "go"), user)).ID, user))

	talks := spec("b", "go", "a")
	talks.Channels = []string{"chat"}
	must(next().SubmitWorkflowSpec(workflow(spec("a", "go"), talks, spec("c", "go", "a", "b")), user))
	check(next().CloseWithOutput(take("a").ID, []any{"from a"}, worker))
	take("b")

	must(next().AddCron(core.CreateCron(colony, "leap", "0 0 0 29 2 *", -1, false, must(workflow(spec("leap", "go")).ToJSON())), user))
	pairs := must(next().AddGenerator(core.CreateGenerator(colony, "pairs", must(workflow(spec("pair", "go")).ToJSON()), 2, -1), user))
	check(next().PackGenerator(pairs.ID, "one", user))

	for _, revision := range []string{"old", "new"} {
		at := core.Reference{Protocol: "s3", S3Object: core.S3Object{Server: "s3", Port: 9, Bucket: "b", Object: revision}}
		must(next().AddFile(&core.File{ColonyName: colony, Label: "/data", Name: "f", Size: 3, Checksum: revision, Reference: at}, user))
		must(next().CreateSnapshot(colony, "/data", revision, user))
	}
	lamps := core.CreateBlueprintDefinition("lamps", "example.com", "v1", "Lamp", "lamps", "Namespaced", "lamps", "reconcile")
	lamps.Metadata.ColonyName = colony
	must(next().AddBlueprintDefinition(lamps, owner))
	lamp := core.CreateBlueprint("Lamp", "desk", colony)
	lamp.SetSpec("isOn", false)
	lamp = must(next().AddBlueprint(lamp, user))
	lamp.SetSpec("isOn", true)
	must(next().UpdateBlueprint(lamp, user))
	// Remove the crons that would fire during the test, because their processes could not be compared.
	for _, cron := range must(next().GetCrons(colony, 10, user)) {
		if cron.Name != "leap" {
			check(next().RemoveCron(cron.ID, user))
		}
	}
}

// show prints everything that furnish created, as JSON.
func show() {
	lamp := must(next().GetBlueprint(colony, "desk", user))
	check(json.NewEncoder(os.Stdout).Encode(map[string]any{
		"colony":      must(next().GetColonyByName(colony, user)),
		"users":       must(next().GetUsers(colony, user)),
		"executor":    must(next().GetExecutor(colony, "worker", user)),
		"locations":   must(next().GetLocations(colony, user)),
		"functions":   must(next().GetFunctionsByColony(colony, user)),
		"waiting":     must(next().GetWaitingProcesses(colony, "", "", "", 10, user)),
		"running":     must(next().GetRunningProcesses(colony, "", "", "", 10, user)),
		"successful":  must(next().GetSuccessfulProcesses(colony, "", "", "", 10, user)),
		"failed":      must(next().GetFailedProcesses(colony, "", "", "", 10, user)),
		"cancelled":   must(next().GetCancelledProcesses(colony, "", "", "", 10, user)),
		"workflows":   must(next().GetRunningProcessGraphs(colony, 10, user)),
		"logs":        must(next().GetLogsByExecutor(colony, "worker", 10, user)),
		"crons":       must(next().GetCrons(colony, 10, user)),
		"generator":   must(next().ResolveGenerator(colony, "pairs", user)),
		"files":       must(next().GetFileByName(colony, "/data", "f", user)),
		"snapshots":   must(next().GetSnapshotsByColonyName(colony, user)),
		"definitions": must(next().GetBlueprintDefinitions(colony, user)),
		"blueprint":   lamp,
		"changes":     must(next().GetBlueprintHistory(lamp.ID, 10, user)),
	}))
}

// resume finishes the work that furnish left unfinished.
func resume() {
	b := must(next().GetRunningProcesses(colony, "", "", "", 1, user))[0]
	check(next().ChannelAppend(b.ID, "chat", 1, 0, []byte("hello"), worker))
	expect(string(must(next().ChannelRead(b.ID, "chat", 0, 0, user))[0].Payload) == "hello", "the channel")
	closed := must(next().SubscribeProcess(colony, b.ID, "go", core.SUCCESS, 60, user))
	check(next().CloseWithOutput(b.ID, []any{"from b"}, worker))
	select {
	case notified := <-closed.ProcessChan:
		expect(notified.ID == b.ID, notified)
	case err := <-closed.ErrChan:
		panic(err)
	}
	c := take("c")
	expect(fmt.Sprint(c.Input) == "[from a from b]", c.Input)
	check(next().Close(c.ID, worker))
	expect(must(next().GetProcessGraph(c.ProcessGraphID, user)).State == core.SUCCESS, "the workflow")
	check(next().PackGenerator(must(next().ResolveGenerator(colony, "pairs", user)).ID, "two", user))
	pair := take("pair").FunctionSpec.Args
	expect(fmt.Sprint(pair) == "[one two]", pair)
	must(next().RunCron(must(next().GetCrons(colony, 1, user))[0].ID, user))
	take("leap")
}
