// Creates a task, claims it and completes it, through any node of a cluster.
//
//	go install google.golang.org/protobuf/cmd/protoc-gen-go@latest google.golang.org/grpc/cmd/protoc-gen-go-grpc@latest
//	protoc -I proto --go_out=. --go-grpc_out=. producerpb.proto workerpb.proto
//
// This writes the packages quorumq/producerpb and quorumq/workerpb into the current module, here "example".
package main

import (
	"context"
	"errors"
	"fmt"
	"log"
	"os"
	"slices"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/grpc/credentials/insecure"

	"example/quorumq/producerpb"
	"example/quorumq/workerpb"
)

const attempts = 50

// Acks and stream errors spell their codes differently.
var leaderCodes = []string{"not_leader", "ErrNotLeader", "no_leader", "NoLeader"}

// rejection is a failed ack or a stream error. leader is empty unless the node named one.
type rejection struct{ code, message, leader string }

func (r *rejection) Error() string { return r.code + ": " + r.message }

type client struct{ address string }

// call repeats a request until it reaches a leader. A node that rejects it has changed nothing.
func (c *client) call(request func(context.Context, *grpc.ClientConn) error) error {
	for attempt := 1; ; attempt++ {
		conn, err := grpc.NewClient(c.address, grpc.WithTransportCredentials(insecure.NewCredentials()))
		if err != nil {
			return err
		}
		err = request(context.Background(), conn)
		conn.Close()
		var rejected *rejection
		if !errors.As(err, &rejected) || !slices.Contains(leaderCodes, rejected.code) || attempt == attempts {
			return err
		}
		if rejected.leader != "" {
			c.address = rejected.leader
		}
		time.Sleep(100 * time.Millisecond)
	}
}

// exchange sends Hello and one request, and returns its response. A real client keeps its stream open.
func exchange[Request, Response any](stream grpc.BidiStreamingClient[Request, Response], hello, request *Request) (response *Response, err error) {
	for _, event := range []*Request{hello, request} {
		if err = stream.Send(event); err != nil {
			return nil, err
		}
		if response, err = stream.Recv(); err != nil {
			return nil, err
		}
	}
	return response, nil
}

func (c *client) create(task *producerpb.CreateTask) (id string, err error) {
	err = c.call(func(ctx context.Context, conn *grpc.ClientConn) error {
		stream, err := producerpb.NewProducerStreamClient(conn).Stream(ctx)
		if err != nil {
			return err
		}
		// Token: "…" if one is required
		hello := &producerpb.ProducerClientEvent{Event: &producerpb.ProducerClientEvent_Hello{Hello: &producerpb.Hello{}}}
		response, err := exchange(stream, hello, &producerpb.ProducerClientEvent{Event: &producerpb.ProducerClientEvent_Create{Create: task}})
		if err != nil {
			return err
		}
		if e := response.GetError(); e != nil {
			return &rejection{e.GetCode(), e.GetMessage(), e.GetNotLeader().GetLeaderGrpcAddr()}
		}
		ack := response.GetCreateAck()
		if !ack.GetOk() {
			return &rejection{ack.GetCode(), ack.GetErrorMessage(), ack.GetNotLeader().GetLeaderGrpcAddr()}
		}
		id = ack.GetTaskId()
		return nil
	})
	return id, err
}

func (c *client) sendAsWorker(request *workerpb.WorkerClientEvent) (response *workerpb.WorkerServerEvent, err error) {
	err = c.call(func(ctx context.Context, conn *grpc.ClientConn) error {
		stream, err := workerpb.NewWorkerStreamClient(conn).Stream(ctx)
		if err != nil {
			return err
		}
		hello := &workerpb.WorkerClientEvent{Event: &workerpb.WorkerClientEvent_Hello{Hello: &workerpb.Hello{WorkerId: "go"}}}
		if response, err = exchange(stream, hello, request); err != nil {
			return err
		}
		if e := response.GetError(); e != nil {
			return &rejection{e.GetCode(), e.GetMessage(), e.GetNotLeader().GetLeaderGrpcAddr()}
		}
		if ack := response.GetResultAck(); ack != nil && !ack.GetOk() {
			return &rejection{ack.GetCode(), ack.GetErrorMessage(), ack.GetNotLeader().GetLeaderGrpcAddr()}
		}
		return nil
	})
	return response, err
}

// work waits for one task of the queue and completes it with what handle returns.
func (c *client) work(queue string, handle func(payload []byte) []byte) (string, error) {
	ready := &workerpb.Ready{Commands: []string{queue}, LeaseSeconds: 60}
	response, err := c.sendAsWorker(&workerpb.WorkerClientEvent{Event: &workerpb.WorkerClientEvent_Ready{Ready: ready}})
	if err != nil {
		return "", err
	}
	task := response.GetTask().GetTask()
	result := &workerpb.Result{
		TaskId:     task.GetId(),
		LeaseToken: task.GetLeaseToken(),
		Status:     "COMPLETED",
		ResultJson: handle(task.GetPayload()),
	}
	_, err = c.sendAsWorker(&workerpb.WorkerClientEvent{Event: &workerpb.WorkerClientEvent_Result{Result: result}})
	return task.GetId(), err
}

func main() {
	c := &client{address: os.Args[1]}
	created, err := c.create(&producerpb.CreateTask{Seq: 1, Command: "mail", Payload: []byte(`{"to": "ada@example.org"}`)})
	if err != nil {
		log.Fatal(err)
	}
	fmt.Println("created", created)
	completed, err := c.work("mail", func(payload []byte) []byte { return payload })
	if err != nil {
		log.Fatal(err)
	}
	fmt.Println("completed", completed)
}
