// Command interop drives a running cluster through etcd's own Go client.
//
//	interop smoke  -endpoints a,b,c            every kind of call, on each member in turn
//	interop refuse -endpoints a,b,c            invalid requests, which must fail with the expected errors
//	interop load   -endpoints a,b,c -out FILE  unique puts until standard input closes; FILE lists the acknowledged ones
//	interop verify -endpoints a,b,c -in FILE   each acknowledged put exists, and all members agree
//	interop snetd  -endpoints a,b,c            snet-daemon's storage calls, until standard input closes
//	interop bulk   -endpoints a,b,c -n N       many puts with periodic compaction
//	interop v2     -endpoints a,b,c [-old]     the v2 API, on each member in turn; -old: the etcd 0.4 dialect
//	interop chaos  -endpoints a,b,c -out FILE  reads, writes and watches until standard input closes, then a check; FILE
//	                                           receives the history if it has violations
//	interop users  -endpoints a,b,c            creates -user with the root role and enables authentication
//	interop contend -endpoints a,b,c           locks, elections, leases and watches until standard input closes
//
// With -cacert, -cert and -key, it uses TLS with a client certificate.
//
// It exits with status 0 only if all checks pass, and reports failures on standard error.
package main

import (
	"crypto/tls"
	"errors"
	"flag"
	"fmt"
	"os"
	"strings"
	"time"

	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	"go.etcd.io/etcd/client/pkg/v3/transport"
	clientv3 "go.etcd.io/etcd/client/v3"
	"go.uber.org/zap"
	"google.golang.org/grpc"
	"google.golang.org/grpc/backoff"
	"google.golang.org/grpc/codes"
)

type options struct {
	endpoints    []string
	out          string
	in           string
	n            int
	valueBytes   int
	workers      int
	compactEvery int
	old          bool
}

func main() {
	if len(os.Args) < 2 {
		fail(fmt.Errorf("a subcommand is required: smoke, refuse, load, verify, bulk, chaos, contend, snetd, users, v2"))
	}
	flags := flag.NewFlagSet(os.Args[1], flag.ExitOnError)
	endpoints := flags.String("endpoints", "127.0.0.1:2379", "client addresses, comma-separated")
	var o options
	flags.StringVar(&o.out, "out", "", "file that lists acknowledged keys")
	flags.StringVar(&o.in, "in", "", "file that lists acknowledged keys")
	flags.IntVar(&o.n, "n", 100000, "number of puts")
	flags.IntVar(&o.valueBytes, "value-bytes", 1024, "size of a value")
	flags.IntVar(&o.workers, "workers", 16, "puts in flight")
	flags.IntVar(&o.compactEvery, "compact-every", 20000, "puts between two compactions")
	flags.BoolVar(&o.old, "old", false, "the members speak the v2 API as etcd 0.4 does")
	var files transport.TLSInfo
	flags.StringVar(&files.TrustedCAFile, "cacert", "", "file with the certificates to trust")
	flags.StringVar(&files.CertFile, "cert", "", "file with the client's certificate")
	flags.StringVar(&files.KeyFile, "key", "", "file with the client's key")
	flags.StringVar(&user, "user", "", "user name, if authentication is enabled")
	flags.StringVar(&password, "password", "", "the user's password")
	_ = flags.Parse(os.Args[2:])
	if files.TrustedCAFile != "" {
		config, err := files.ClientConfig()
		if err != nil {
			fail(err)
		}
		tlsConfig = config
	}
	o.endpoints = strings.Split(*endpoints, ",")

	run, known := map[string]func(options) error{
		"smoke": smoke, "refuse": refuse, "load": load, "verify": verify, "bulk": bulk,
		"chaos": chaos, "contend": contend, "snetd": snetd, "users": users, "v2": v2,
	}[os.Args[1]]
	if !known {
		fail(fmt.Errorf("unknown subcommand %q", os.Args[1]))
	}
	if err := run(o); err != nil {
		fail(err)
	}
}

func fail(err error) {
	fmt.Fprintln(os.Stderr, "interop:", err)
	os.Exit(1)
}

// tlsConfig is set if the members require TLS.
var tlsConfig *tls.Config

// user and password are set if the members require authentication.
var user, password string

func dial(endpoints ...string) (*clientv3.Client, error) {
	return dialWith(nil, endpoints)
}

// dialFastRetry is like dial, but the client reconnects quickly to a member that was down.
func dialFastRetry(endpoints ...string) (*clientv3.Client, error) {
	soon := backoff.DefaultConfig
	soon.BaseDelay, soon.MaxDelay = 100*time.Millisecond, time.Second
	option := grpc.WithConnectParams(grpc.ConnectParams{Backoff: soon, MinConnectTimeout: 2 * time.Second})
	return dialWith([]grpc.DialOption{option}, endpoints)
}

// loginTimeout is how long a login may wait for a member to become available, even on a slow machine.
const loginTimeout = 300 * time.Second

// dialWith creates a client. A client with a user authenticates immediately, so this retries until a member
// is available.
func dialWith(more []grpc.DialOption, endpoints []string) (*clientv3.Client, error) {
	for deadline := time.Now().Add(loginTimeout); ; time.Sleep(100 * time.Millisecond) {
		client, err := dialOnce(more, endpoints)
		var etcdErr rpctypes.EtcdError
		if err == nil || user == "" || errors.As(err, &etcdErr) && etcdErr.Code() != codes.Unavailable || time.Now().After(deadline) {
			return client, err
		}
	}
}

func dialOnce(more []grpc.DialOption, endpoints []string) (*clientv3.Client, error) {
	return clientv3.New(clientv3.Config{
		Endpoints:   endpoints,
		TLS:         tlsConfig,
		Username:    user,
		Password:    password,
		DialTimeout: 10 * time.Second,
		// LogConfig also exists in the etcd 3.4 client, like everything else that this command uses.
		LogConfig: &zap.Config{Level: zap.NewAtomicLevelAt(zap.FatalLevel), Encoding: "json"},
		DialOptions: append(more, grpc.WithDefaultCallOptions(
			grpc.MaxCallSendMsgSize(64<<20), grpc.MaxCallRecvMsgSize(256<<20))),
		MaxCallSendMsgSize: 64 << 20,
	})
}
