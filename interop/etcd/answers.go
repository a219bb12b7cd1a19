package main

import (
	"encoding/json"
	"errors"
	"fmt"
	"maps"
	"os"
	"regexp"
	"slices"
	"strconv"
	"strings"

	"google.golang.org/grpc/status"
	"google.golang.org/protobuf/encoding/protojson"
	"google.golang.org/protobuf/proto"
)

// memberSpecific matches fields that differ between any two members. Only their presence is compared.
var memberSpecific = regexp.MustCompile(`(^|\.)(cluster_id|member_id|raft_term|raftTerm|raftIndex|raftAppliedIndex|ID|leader|memberID|dbSize|dbSizeInUse|token|hash)$`)

// flatResponse maps the path of each field of a response to its value.
type flatResponse map[string]string

func (f flatResponse) add(path string, value any) {
	switch value := value.(type) {
	case map[string]any:
		for name, field := range value {
			f.add(strings.TrimPrefix(path+"."+name, "."), field)
		}
		if len(value) == 0 {
			f[path] = "(empty)"
		}
	case []any:
		// Members are listed in the order of their IDs, which differ between servers.
		if strings.HasSuffix(path, "members") {
			slices.SortFunc(value, func(a, b any) int { return strings.Compare(fmt.Sprint(a), fmt.Sprint(b)) })
		}
		for index, element := range value {
			f.add(fmt.Sprintf("%s[%d]", path, index), element)
		}
	default:
		text := fmt.Sprint(value)
		if memberSpecific.MatchString(path) {
			text = "(there)"
		}
		f[path] = text
	}
}

func (f flatResponse) addJSON(path, text string) {
	var value any
	if err := json.Unmarshal([]byte(text), &value); err != nil {
		f[path] = text
		return
	}
	f.add(path, value)
}

// execute runs a step and flattens its response or error.
func (t *target) execute(step *step) flatResponse {
	response, err := step.run(t)
	fields := flatResponse{}
	switch response := response.(type) {
	case []proto.Message:
		for index, message := range response {
			text, _ := protojson.MarshalOptions{UseProtoNames: true}.Marshal(message)
			normalized := t.normalize(string(text))
			path := ""
			if len(response) > 1 {
				path = fmt.Sprintf("[%d]", index)
			}
			fields.addJSON(path, normalized)
		}
	case string:
		code, body, _ := strings.Cut(response, " ")
		fields["status"] = code
		lines := strings.Split(strings.TrimSpace(t.normalize(body)), "\n")
		if strings.HasPrefix(body, "[") {
			// The checks of /readyz come in any order.
			slices.Sort(lines)
		}
		for index, line := range lines {
			path := "body"
			if len(lines) > 1 {
				path = fmt.Sprintf("body[%d]", index)
			}
			fields.addJSON(path, line)
		}
	}
	if err != nil {
		fields["error"] = status.Convert(err).Code().String() + ": " + status.Convert(err).Message()
	}
	return fields
}

// run executes all steps in order.
func (t *target) run(script *script) []flatResponse {
	var responses []flatResponse
	for _, step := range script.steps {
		responses = append(responses, t.execute(step))
	}
	return responses
}

// write saves the responses to a file, each below its step. Fields that may vary are omitted.
func write(name string, script *script, responses []flatResponse) error {
	var text strings.Builder
	for index, step := range script.steps {
		fmt.Fprintln(&text, step.text)
		for _, path := range slices.Sorted(maps.Keys(responses[index])) {
			if !isOptional(path, step.expected) {
				fmt.Fprintf(&text, "\t%s %q\n", path, responses[index][path])
			}
		}
	}
	return os.WriteFile(name, []byte(text.String()), 0o644)
}

// read parses a file produced by write. The file must have been recorded from the same script.
func read(text string, script *script) ([]flatResponse, error) {
	var responses []flatResponse
	for number, line := range strings.Split(strings.TrimSuffix(text, "\n"), "\n") {
		field, isField := strings.CutPrefix(line, "\t")
		if !isField {
			if len(responses) == len(script.steps) || script.steps[len(responses)].text != line {
				return nil, fmt.Errorf("line %d of answers.txt does not match the script: record it again", number+1)
			}
			responses = append(responses, flatResponse{})
			continue
		}
		path, quoted, _ := strings.Cut(field, " ")
		value, err := strconv.Unquote(quoted)
		if err != nil {
			return nil, fmt.Errorf("line %d of answers.txt: %w", number+1, err)
		}
		responses[len(responses)-1][path] = value
	}
	if len(responses) != len(script.steps) {
		return nil, errors.New("answers.txt has fewer responses than the script has steps: record it again")
	}
	return responses, nil
}

// compare returns the unexpected differences, and the expected differences that did not occur.
func compare(script *script, want, got []flatResponse) []string {
	var differences []string
	for index, step := range script.steps {
		paths := map[string]bool{}
		for path := range maps.Keys(want[index]) {
			paths[path] = true
		}
		for path := range maps.Keys(got[index]) {
			paths[path] = true
		}
		for _, path := range slices.Sorted(maps.Keys(paths)) {
			if want[index][path] == got[index][path] || isExpected(path, step.expected) || isExpected(path, script.expected) {
				continue
			}
			differences = append(differences, fmt.Sprintf("%d: %s\n    %s: etcd %q, Quorate %q",
				step.line, step.text, path, want[index][path], got[index][path]))
		}
	}
	for _, step := range script.steps {
		differences = append(differences, unseen(step.expected)...)
	}
	return append(differences, unseen(script.expected)...)
}

func isExpected(path string, all []*expectedDifference) bool {
	for _, difference := range all {
		if difference.path.MatchString(path) {
			difference.seen = true
			return true
		}
	}
	return false
}

func isOptional(path string, all []*expectedDifference) bool {
	return slices.ContainsFunc(all, func(difference *expectedDifference) bool {
		return difference.optional && difference.path.MatchString(path)
	})
}

func unseen(all []*expectedDifference) []string {
	var lines []string
	for _, difference := range all {
		if !difference.seen && !difference.optional {
			lines = append(lines, fmt.Sprintf("%d: the expected difference did not occur", difference.line))
		}
	}
	return lines
}
