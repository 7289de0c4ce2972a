package lab

import (
	"context"
	"encoding/binary"
	"fmt"
	"io"
	"syscall"
	"testing"
	"time"
)

// nullCall returns an NFS NULL call (RFC 1813 section 3.3.0) as one RPC record for TCP.
func nullCall() []byte {
	const lastFragment, rpcVersion, nfsProgram, nfsVersion = 1 << 31, 2, 100003, 3
	var call []byte
	// XID, message type CALL, the procedure, and an empty credential and verifier.
	for _, word := range []uint32{1, 0, rpcVersion, nfsProgram, nfsVersion, 0, 0, 0, 0, 0} {
		call = binary.BigEndian.AppendUint32(call, word)
	}
	return append(binary.BigEndian.AppendUint32(nil, lastFragment|uint32(len(call))), call...)
}

// answer connects to an address from the client network and waits for a reply.
func answer(ctx context.Context, l *Lab, addr string) error {
	const timeout = 200 * time.Millisecond
	ctx, cancel := context.WithTimeout(ctx, timeout)
	defer cancel()
	c, err := l.Net.Dial(ctx, addr)
	if err != nil {
		return err
	}
	defer c.Close()
	if err := c.SetDeadline(time.Now().Add(timeout)); err != nil {
		return err
	}
	if _, err := c.Write(nullCall()); err != nil {
		return err
	}
	_, err = io.ReadFull(c, make([]byte, 28))
	return err
}

// awaitAnswer waits until a client gets a reply from an address, and returns how long that took.
func awaitAnswer(t *testing.T, l *Lab, addr string, within time.Duration) time.Duration {
	t.Helper()
	start := time.Now()
	for {
		err := answer(t.Context(), l, addr)
		took := time.Since(start)
		if err == nil {
			return took.Round(time.Millisecond)
		}
		if took > within {
			t.Fatalf("no client gets an answer from %s for %v: %v", addr, took, err)
		}
		time.Sleep(pollEvery)
	}
}

// TestAddressAfterPause pauses a single node for a while, as a virtual machine snapshot does, and
// checks that it keeps serving.
func TestAddressAfterPause(t *testing.T) {
	l := newLab(t)
	c := formCluster(t, l, ClusterOptions{Roles: DataNodes(1), Copies: 1})
	node := c.Nodes[0]
	server := fmt.Sprintf("%s:%d", clusterAddr, clusterNFSPort)
	awaitAnswer(t, l, server, time.Minute)
	for _, pause := range []time.Duration{250 * time.Millisecond, time.Second, 4 * time.Second} {
		if err := node.Process.Signal(syscall.SIGSTOP); err != nil {
			t.Fatal(err)
		}
		time.Sleep(pause)
		if err := node.Process.Signal(syscall.SIGCONT); err != nil {
			t.Fatal(err)
		}
		// If the address is released, that happens at its next renewal, so an immediate reply
		// proves nothing.
		for end := time.Now().Add(2 * time.Second); time.Now().Before(end); time.Sleep(pollEvery) {
			if took := awaitAnswer(t, l, server, time.Second); took > 100*time.Millisecond {
				t.Logf("after a pause of %v a client waited for %v", pause, took)
			}
		}
	}
}
