package rpc

import (
	"encoding/binary"
	"net"
	"slices"
	"testing"
	"testing/synctest"
	"time"

	"holdfast/internal/base/memory"
)

// TestSharedMemory has one server keep all calls that it can get. Another one must still be served,
// also with calls in fragments, and no way of ending a record may lose memory.
func TestSharedMemory(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		plan := &memory.Plan{
			Conns:    memory.NewPool(8 << 20),
			Calls:    memory.NewPool(1 << 20),
			Requests: memory.NewPool(8 << 20),
		}
		kept := make(chan Record, 100)
		newServer := func(group uint32, handle HandlerFunc) *Server {
			return NewServer(ServerConfig{Conn: ConnConfig{Handler: handle}, Memory: plan, Group: group})
		}
		stuck := newServer(1, func(_ *Conn, rec Record) { kept <- rec })
		served := make(chan struct{}, 100)
		healthy := newServer(2, func(_ *Conn, rec Record) {
			rec.Done()
			served <- struct{}{}
		})

		fragment := func(data []byte, flag uint32) []byte {
			return append(binary.BigEndian.AppendUint32(nil, uint32(len(data))|flag), data...)
		}
		send := func(server *Server, parts ...[]byte) {
			near, far := net.Pipe()
			go server.ServeConn(t.Context(), far)
			go func() {
				_, _ = near.Write(slices.Concat(parts...)) // The server may close the connection.
				_ = near.Close()
			}()
		}

		large := callRecord(1, make([]byte, 1_000_000))
		for range 10 {
			send(stuck, fragment(large, lastFragment))
		}
		synctest.Wait()
		send(stuck, fragment(callRecord(2, nil), lastFragment))
		for range 4 {
			send(healthy, fragment(large[:700_000], 0), fragment(large[700_000:], lastFragment))
		}
		send(healthy, fragment(large, lastFragment)[:500_000])
		synctest.Wait()
		if len(kept) != 8 || len(served) != 4 {
			t.Errorf("%d calls are kept and %d served, want 7 large and 1 small, and 4", len(kept), len(served))
		}

		for _, conn := range stuck.Conns() {
			conn.Reset()
		}
		synctest.Wait()
		for len(kept) > 0 {
			(<-kept).Done()
		}
		if used := plan.Conns.Used() + plan.Calls.Used() + plan.Requests.Used(); used != 0 {
			t.Errorf("%d bytes are in use at the end, want 0", used)
		}
	})
}

// TestWaitForMemory checks that a wait for either pool is reported, and outlasts the timeouts.
func TestWaitForMemory(t *testing.T) {
	const size, busy = 8 << 20, 10 * DefaultReadTimeout
	for _, bytes := range []int{smallBytes / 2, 4 * smallBytes} {
		synctest.Test(t, func(t *testing.T) {
			pool := memory.NewPool(size)
			other := memory.Owner{Group: 1}
			pool.Overdraw(other, size)
			time.AfterFunc(busy, func() { pool.Release(other, size) })

			var waited time.Duration
			handle := HandlerFunc(func(c *Conn, rec Record) {
				waited = c.Waited()
				rec.Done()
			})
			plan := &memory.Plan{Calls: pool, Requests: pool}
			server := NewServer(ServerConfig{Conn: ConnConfig{Handler: handle}, Memory: plan})

			near, far := net.Pipe()
			go func() {
				_, _ = near.Write(fragments(callRecord(1, make([]byte, bytes)), smallBytes))
				time.Sleep(2 * busy) // A closed pipe refuses deadlines.
				_ = near.Close()
			}()
			server.ServeConn(t.Context(), far)
			if waited != busy {
				t.Errorf("a call of %d bytes waited for %v, want %v", bytes, waited, busy)
			}
		})
	}
}

func TestWatchStall(t *testing.T) {
	for _, test := range []struct {
		name              string
		step              uint64
		holder, waiter    uint32 // groups; the connection's is 0
		waits, wantClosed bool
	}{
		{name: "stalled", waiter: 1, waits: true, wantClosed: true},
		{name: "slow", step: 1, waiter: 1, waits: true},
		{name: "stalled without harm"},
		{name: "waits for itself", waits: true},
		{name: "holds nothing", holder: 2, waiter: 1, waits: true},
	} {
		synctest.Test(t, func(t *testing.T) {
			pool := memory.NewPool(1)
			pool.Overdraw(memory.Owner{Group: test.holder}, 1)
			if test.waits {
				go pool.Acquire(memory.Owner{Group: test.waiter}, 1, t.Context().Done())
			}

			near, _ := net.Pipe()
			conn := NewConn(near, ConnConfig{})
			var count uint64
			stop := conn.watchStall(pool, func() (uint64, bool) {
				count += test.step
				return count, true
			})
			defer stop()

			time.Sleep(5 * time.Second)
			if err := conn.Err(); (err != nil) != test.wantClosed {
				t.Errorf("%s: the connection has error %v, want it closed: %t", test.name, err, test.wantClosed)
			}
		})
	}
}
