// Command compare sends the same requests to etcd and Quorate, and compares the responses field by field.
//
//	compare -quorate BINARY                  compare with the etcd responses recorded in answers.txt
//	compare -quorate BINARY -etcd BINARY     compare with a live etcd
//	compare -etcd BINARY -record FILE        record answers.txt
//
// script.txt lists the requests and the intentional differences; its header describes the syntax. Unlisted
// differences, and listed ones that do not occur, are printed and cause exit status 1.
package main

import (
	_ "embed"
	"errors"
	"flag"
	"fmt"
	"os"
)

//go:embed script.txt
var calls string

//go:embed answers.txt
var recorded string

func main() {
	etcd := flag.String("etcd", "", "path of the etcd binary")
	quorate := flag.String("quorate", "", "path of the quorate binary")
	record := flag.String("record", "", "file in which to record etcd's responses")
	flag.Parse()
	differences, err := run(*etcd, *quorate, *record)
	if err != nil {
		fmt.Fprintln(os.Stderr, "compare:", err)
		os.Exit(1)
	}
	for _, difference := range differences {
		fmt.Println(difference)
	}
	if len(differences) > 0 {
		os.Exit(1)
	}
}

func run(etcd, quorate, record string) ([]string, error) {
	script, err := parse(calls)
	if err != nil {
		return nil, err
	}
	var want []flatResponse
	if etcd != "" {
		want, err = collectResponses("etcd", script, etcd)
	} else {
		want, err = read(recorded, script)
	}
	if err != nil {
		return nil, err
	}
	if record != "" {
		return nil, write(record, script, want)
	}
	if quorate == "" {
		return nil, errors.New("-quorate or -record is required")
	}
	got, err := collectResponses("Quorate", script, quorate, "server")
	if err != nil {
		return nil, err
	}
	differences := compare(script, want, got)
	fmt.Printf("compare: %d steps, %d unexpected differences\n", len(script.steps), len(differences))
	return differences, nil
}

// collectResponses starts a server, runs all steps against it, and stops it.
func collectResponses(name string, script *script, binary string, arguments ...string) ([]flatResponse, error) {
	target, err := start(name, binary, arguments...)
	if err != nil {
		return nil, err
	}
	defer target.stop()
	return target.run(script), nil
}
