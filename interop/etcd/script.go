package main

import (
	"fmt"
	"regexp"
	"strconv"
	"strings"

	_ "go.etcd.io/etcd/server/v3/etcdserver/api/v3election/v3electionpb"
	_ "go.etcd.io/etcd/server/v3/etcdserver/api/v3lock/v3lockpb"
	_ "google.golang.org/grpc/health/grpc_health_v1"
	"google.golang.org/protobuf/reflect/protoreflect"
	"google.golang.org/protobuf/reflect/protoregistry"
)

// method describes a gRPC method.
type method struct {
	path          string
	input, output protoreflect.MessageType
	// Whether the server sends a stream of responses.
	serverStreams bool
	// Whether the client sends a stream of requests.
	clientStreams bool
}

var packages = map[string]string{
	"KV": "etcdserverpb", "Watch": "etcdserverpb", "Lease": "etcdserverpb", "Cluster": "etcdserverpb",
	"Maintenance": "etcdserverpb", "Auth": "etcdserverpb", "Lock": "v3lockpb", "Election": "v3electionpb",
	"Health": "grpc.health.v1",
}

func find(name string) (method, error) {
	service, called, _ := strings.Cut(name, ".")
	full := protoreflect.FullName(packages[service] + "." + service)
	found, err := protoregistry.GlobalFiles.FindDescriptorByName(full)
	if err != nil {
		return method{}, fmt.Errorf("%s: %w", name, err)
	}
	described := found.(protoreflect.ServiceDescriptor).Methods().ByName(protoreflect.Name(called))
	if described == nil {
		return method{}, fmt.Errorf("%s has no method %s", service, called)
	}
	input, err := protoregistry.GlobalTypes.FindMessageByName(described.Input().FullName())
	if err != nil {
		return method{}, err
	}
	output, err := protoregistry.GlobalTypes.FindMessageByName(described.Output().FullName())
	path := fmt.Sprintf("/%s/%s", full, called)
	return method{path, input, output, described.IsStreamingServer(), described.IsStreamingClient()}, err
}

// expectedDifference is an intentional difference from etcd.
type expectedDifference struct {
	line int
	path *regexp.Regexp
	seen bool
	// Whether the difference may be absent.
	optional bool
}

// step is one line of the script.
type step struct {
	line int
	text string
	run  func(*target) (any, error)
	// The differences expected in this step only.
	expected []*expectedDifference
}

type script struct {
	steps []*step
	// The differences expected in any step.
	expected []*expectedDifference
}

// parse reads a script. The header of script.txt describes the syntax.
func parse(text string) (*script, error) {
	parsed := &script{}
	for index, line := range strings.Split(text, "\n") {
		line = strings.TrimSpace(line)
		if line == "" || strings.HasPrefix(line, "#") {
			continue
		}
		first, rest, _ := strings.Cut(line, " ")
		if first == "~" || first == "~~" || first == "?" {
			pattern, reason, _ := strings.Cut(rest, " ")
			path, err := regexp.Compile("^(?:" + pattern + ")$")
			if err != nil || reason == "" {
				return nil, fmt.Errorf("line %d: a pattern and a reason are expected: %w", index+1, err)
			}
			difference := &expectedDifference{line: index + 1, path: path, optional: first == "?"}
			if first == "~~" {
				parsed.expected = append(parsed.expected, difference)
			} else {
				last := parsed.steps[len(parsed.steps)-1]
				last.expected = append(last.expected, difference)
			}
			continue
		}
		run, err := action(first, strings.TrimSpace(rest))
		if err != nil {
			return nil, fmt.Errorf("line %d: %w", index+1, err)
		}
		parsed.steps = append(parsed.steps, &step{line: index + 1, text: line, run: run})
	}
	return parsed, nil
}

func action(first, rest string) (func(*target) (any, error), error) {
	name, more, _ := strings.Cut(rest, " ")
	switch first {
	case "GET", "POST", "PUT", "OPTIONS":
		return func(t *target) (any, error) { return t.http(first, name, more) }, nil
	case "as":
		return func(t *target) (any, error) {
			t.token = more
			return nil, nil
		}, nil
	case "open":
		m, err := find(more)
		return func(t *target) (any, error) { return nil, t.open(name, m) }, err
	case "tell":
		return func(t *target) (any, error) {
			to := t.streams[name]
			message, err := t.message(to.method, more)
			if err != nil {
				return nil, err
			}
			if err := to.SendMsg(message); err != nil || to.method.clientStreams {
				return nil, err
			}
			return nil, to.CloseSend()
		}, nil
	case "take":
		count, err := strconv.Atoi(more)
		return func(t *target) (any, error) { return t.take(name, count) }, err
	case "close":
		return func(t *target) (any, error) {
			t.streams[name].cancel()
			return nil, nil
		}, nil
	}
	m, err := find(first)
	return func(t *target) (any, error) { return t.call(m, rest) }, err
}
