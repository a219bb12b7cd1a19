// Tests Colonies servers with the official Colonies Go client.
//
// usage: client HOST:PORT,... SERVER_KEY furnish | show | go-on | work PROCESSES
package main

import (
	"crypto/sha256"
	"fmt"
	"net"
	"os"
	"strconv"
	"strings"

	"github.com/colonyos/colonies/pkg/client"
	"github.com/colonyos/colonies/pkg/core"
	"github.com/colonyos/colonies/pkg/security/crypto"
)

const colony = "interop"

var (
	servers             []*client.ColoniesClient
	owner, user, worker = key("owner"), key("user"), key("worker")
)

// key derives a private key from a name, so that a run can continue where another one stopped.
func key(name string) string { return fmt.Sprintf("%x", sha256.Sum256([]byte(name))) }

func id(key string) string { return must(crypto.CreateCrypto().GenerateID(key)) }

func check(err error) { expect(err == nil, err) }

func must[T any](value T, err error) T {
	check(err)
	return value
}

func expect(holds bool, what ...any) {
	if !holds {
		panic(fmt.Sprintln(what...))
	}
}

var requestCount int

// next returns the servers in round-robin order.
func next() *client.ColoniesClient {
	requestCount++
	return servers[requestCount%len(servers)]
}

func createColony() {
	must(next().AddColony(core.CreateColony(id(owner), colony), os.Args[2]))
	must(next().AddUser(core.CreateUser(colony, id(user), "user", "user@example.com", "1"), owner))
}

func executor(name, kind string) string {
	must(next().AddExecutor(&core.Executor{ID: id(key(name)), Name: name, Type: kind, ColonyName: colony}, owner))
	check(next().ApproveExecutor(colony, name, owner))
	return key(name)
}

func spec(name, kind string, after ...string) *core.FunctionSpec {
	conditions := core.Conditions{ColonyName: colony, ExecutorType: kind, Dependencies: after}
	return &core.FunctionSpec{NodeName: name, FuncName: name, MaxWaitTime: -1, MaxExecTime: -1, MaxRetries: -1, Conditions: conditions}
}

func workflow(specs ...*core.FunctionSpec) *core.WorkflowSpec {
	all := core.CreateWorkflowSpec(colony)
	for _, one := range specs {
		all.AddFunctionSpec(one)
	}
	return all
}

func main() {
	for _, at := range strings.Split(os.Args[1], ",") {
		host, port, err := net.SplitHostPort(at)
		check(err)
		servers = append(servers, client.CreateColoniesClient(host, must(strconv.Atoi(port)), true, false))
	}
	map[string]func(){"furnish": furnish, "show": show, "go-on": resume, "work": work}[os.Args[3]]()
}
