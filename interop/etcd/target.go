package main

import (
	"context"
	"errors"
	"fmt"
	"io"
	"net"
	"net/http"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"syscall"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"google.golang.org/grpc"
	"google.golang.org/grpc/credentials/insecure"
	"google.golang.org/grpc/metadata"
	"google.golang.org/grpc/status"
	"google.golang.org/protobuf/encoding/prototext"
	"google.golang.org/protobuf/proto"
)

const (
	startTimeout = 30 * time.Second
	// A call that takes longer is recorded as having no response.
	callTimeout = 5 * time.Second
	stopTimeout = 10 * time.Second
)

// target is one of the two servers, with the state collected while the script runs.
type target struct {
	name    string
	address string
	peer    string
	dir     string
	process *exec.Cmd
	conn    *grpc.ClientConn
	token   string
	// The values of the script's $variables.
	values  map[string]string
	streams map[string]*stream
}

type stream struct {
	grpc.ClientStream
	method method
	cancel context.CancelFunc
}

// start runs a single-member cluster and waits until it responds.
func start(name, binary string, arguments ...string) (*target, error) {
	dir, err := os.MkdirTemp("", "compare-")
	if err != nil {
		return nil, err
	}
	client, peer, err := ports()
	if err != nil {
		return nil, err
	}
	peerURL := "http://" + peer
	log, err := os.Create(filepath.Join(dir, "log"))
	if err != nil {
		return nil, err
	}
	arguments = append(arguments, "--name=m", "--data-dir="+filepath.Join(dir, "data"),
		"--listen-client-urls=http://"+client, "--advertise-client-urls=http://client.example:2379",
		"--listen-peer-urls="+peerURL, "--initial-advertise-peer-urls="+peerURL, "--initial-cluster=m="+peerURL)
	process := exec.Command(binary, arguments...)
	process.Stdout, process.Stderr = log, log
	if err := process.Start(); err != nil {
		return nil, err
	}
	t := &target{name: name, address: client, peer: peer, dir: dir, process: process, values: map[string]string{}, streams: map[string]*stream{}}
	t.conn, err = grpc.NewClient(client, grpc.WithTransportCredentials(insecure.NewCredentials()))
	if err == nil {
		err = t.await()
	}
	if err != nil {
		output, _ := os.ReadFile(log.Name())
		t.stop()
		return nil, fmt.Errorf("%s failed to start: %w\n%s", name, err, output)
	}
	return t, nil
}

// ports finds two free addresses.
func ports() (string, string, error) {
	var found [2]string
	for i := range found {
		listener, err := net.Listen("tcp", "127.0.0.1:0")
		if err != nil {
			return "", "", err
		}
		defer listener.Close()
		found[i] = listener.Addr().String()
	}
	return found[0], found[1], nil
}

func (t *target) await() error {
	ctx, cancel := context.WithTimeout(context.Background(), startTimeout)
	defer cancel()
	kv, last := pb.NewKVClient(t.conn), error(nil)
	for ctx.Err() == nil {
		response, err := kv.Range(ctx, &pb.RangeRequest{Key: []byte("a")}, grpc.WaitForReady(true))
		if err == nil {
			t.values["me"] = fmt.Sprint(response.Header.MemberId)
			// etcd publishes its version to the cluster shortly after startup, and some responses differ
			// until then.
			if version, err := t.http("GET", "/version", ""); err == nil && strings.Contains(version, `"storage":"3.7`) {
				return nil
			}
		}
		last = err
		time.Sleep(50 * time.Millisecond)
	}
	return errors.Join(ctx.Err(), last)
}

func (t *target) stop() {
	_ = t.process.Process.Signal(syscall.SIGTERM)
	timer := time.AfterFunc(stopTimeout, func() { _ = t.process.Process.Kill() })
	_ = t.process.Wait()
	timer.Stop()
	_ = os.RemoveAll(t.dir)
}

// expand replaces $variables with this server's values.
func (t *target) expand(text string) string {
	for name, value := range t.values {
		text = strings.ReplaceAll(text, "$"+name, value)
	}
	return text
}

// normalize replaces server-specific values with their variable names.
func (t *target) normalize(text string) string {
	text = strings.ReplaceAll(text, t.peer, "PEER")
	for name, value := range t.values {
		text = strings.ReplaceAll(text, value, "$"+name)
	}
	return text
}

func (t *target) message(m method, text string) (proto.Message, error) {
	message := m.input.New().Interface()
	if err := prototext.Unmarshal([]byte(t.expand(text)), message); err != nil {
		return nil, fmt.Errorf("%s %s: %w", m.path, text, err)
	}
	return message, nil
}

func (t *target) context() (context.Context, context.CancelFunc) {
	ctx, cancel := context.WithTimeout(context.Background(), callTimeout)
	if t.token != "" {
		ctx = metadata.AppendToOutgoingContext(ctx, "token", t.token)
	}
	return ctx, cancel
}

// call makes a unary call, or a server-streaming call that it reads to the end.
func (t *target) call(m method, text string) ([]proto.Message, error) {
	request, err := t.message(m, text)
	if err != nil {
		return nil, err
	}
	ctx, cancel := t.context()
	defer cancel()
	if !m.serverStreams {
		response := m.output.New().Interface()
		err := t.conn.Invoke(ctx, m.path, request, response)
		if err != nil {
			return nil, err
		}
		t.captureValues(response)
		return []proto.Message{response}, nil
	}
	opened, err := t.conn.NewStream(ctx, &grpc.StreamDesc{ServerStreams: true}, m.path)
	if err == nil {
		err = opened.SendMsg(request)
	}
	if err == nil {
		err = opened.CloseSend()
	}
	var responses []proto.Message
	for err == nil {
		response := m.output.New().Interface()
		if err = opened.RecvMsg(response); err == nil {
			responses = append(responses, response)
		}
	}
	if errors.Is(err, io.EOF) {
		err = nil
	}
	return responses, err
}

func (t *target) captureValues(response proto.Message) {
	switch response := response.(type) {
	case *pb.MemberAddResponse:
		t.values["added"] = fmt.Sprint(response.Member.ID)
	case *pb.AuthenticateResponse:
		t.token = response.Token
	}
}

// open starts a stream for use by later steps.
func (t *target) open(name string, m method) error {
	ctx, cancel := context.WithCancel(context.Background())
	if t.token != "" {
		ctx = metadata.AppendToOutgoingContext(ctx, "token", t.token)
	}
	opened, err := t.conn.NewStream(ctx, &grpc.StreamDesc{ServerStreams: true, ClientStreams: true}, m.path)
	if err != nil {
		cancel()
		return err
	}
	t.streams[name] = &stream{opened, m, cancel}
	return nil
}

// take reads count responses from a stream. A timeout cancels the stream.
func (t *target) take(name string, count int) ([]proto.Message, error) {
	from := t.streams[name]
	timer := time.AfterFunc(callTimeout, from.cancel)
	defer timer.Stop()
	var responses []proto.Message
	for len(responses) < count {
		response := from.method.output.New().Interface()
		if err := from.RecvMsg(response); err != nil {
			if status.Code(err).String() == "Canceled" {
				err = fmt.Errorf("%d of %d answers came", len(responses), count)
			}
			return responses, err
		}
		responses = append(responses, response)
	}
	return responses, nil
}

// http makes a request and returns status and body.
func (t *target) http(verb, path, body string) (string, error) {
	ctx, cancel := context.WithTimeout(context.Background(), callTimeout)
	defer cancel()
	request, err := http.NewRequestWithContext(ctx, verb, "http://"+t.address+path, strings.NewReader(t.expand(body)))
	if err != nil {
		return "", err
	}
	if t.token != "" {
		request.Header.Set("Authorization", t.token)
	}
	response, err := http.DefaultClient.Do(request)
	if err != nil {
		return "", err
	}
	defer response.Body.Close()
	// An endless stream is read until the timeout.
	text, err := io.ReadAll(response.Body)
	if err != nil && !errors.Is(err, context.DeadlineExceeded) {
		return "", err
	}
	return fmt.Sprintf("%d %s", response.StatusCode, text), nil
}
