//go:build clients

package lab

import (
	"bytes"
	"errors"
	"fmt"
	"net"
	"net/netip"
	"os"
	"path/filepath"
	"strings"
	"sync"
	"testing"
	"time"

	"holdfast/internal/wire/rpc"
	"holdfast/internal/wire/xdr"
)

// TestMountOverUDP mounts with mountproto=udp before and after the loss of the leader.
func TestMountOverUDP(t *testing.T) {
	t.Parallel()
	needPrograms(t, "mount.nfs", "rpcinfo", "showmount")
	cluster, guests := startCluster(t, ForTest(t), 1)
	script := fmt.Sprintf(`set -e
for program in "100005 3" "100021 4" "100024 1"; do rpcinfo -T udp %[1]s $program; done
if rpcinfo -T udp %[1]s 100003 3; then exit 1; fi
showmount -e %[1]s | grep /data
mount -t nfs -o vers=3,nolock,proto=tcp,mountproto=udp %[1]s:/data /mnt
grep mountproto=udp /proc/mounts
echo x >>/mnt/f
umount /mnt`, clusterAddr)

	t.Log(sh(t, guests[0], script))
	loseLeader(t, cluster, nil, LossKill)
	sh(t, guests[0], script)
}

// TestNetgroup admits Linux through a nested netgroup, and refuses it through another netgroup.
func TestNetgroup(t *testing.T) {
	t.Parallel()
	needPrograms(t, "mount.nfs")
	cluster, guests := startCluster(t, ForTest(t), 1)

	// "ip netns exec" can only replace files that exist.
	if f, err := os.OpenFile("/etc/netgroup", os.O_CREATE|os.O_EXCL, 0o644); err == nil {
		t.Cleanup(func() { _ = errors.Join(f.Close(), os.Remove(f.Name())) })
	}
	for _, node := range cluster.Nodes {
		dir := filepath.Join("/etc/netns", node.netns)
		err := os.MkdirAll(dir, 0o755)
		t.Cleanup(func() { _ = os.RemoveAll(dir) })
		for name, text := range map[string]string{
			"hosts":         "127.0.0.1 localhost\n10.94.0.51 client.example.org\n",
			"nsswitch.conf": "hosts: files\nnetgroup: files\n",
			"netgroup":      "desks (client,,)\nall desks (other,,)\nusers (-,client,)\n",
		} {
			err = errors.Join(err, os.WriteFile(filepath.Join(dir, name), []byte(text), 0o644))
		}
		if err := errors.Join(err, node.Process.Kill(), node.Start()); err != nil {
			t.Fatal(err)
		}
		awaitHealthy(t, cluster)
	}

	command(t, cluster.Nodes[0], "export", "add", clusterVolume, "/in", "--client", "@all:rw,no_root_squash")
	command(t, cluster.Nodes[0], "export", "add", clusterVolume, "/out", "--client", "@users:rw")
	script := fmt.Sprintf(`set -e
for v in 3,nolock 4.2; do
	mount -t nfs -o vers=$v %[1]s:/in /mnt; echo x >>/mnt/f; umount /mnt
	if mount -t nfs -o vers=$v %[1]s:/out /mnt; then exit 1; fi
done`, clusterAddr)

	t.Log(sh(t, guests[0], script))
	loseLeader(t, cluster, nil, LossKill)
	sh(t, guests[0], script)

	command(t, cluster.Nodes[0], "export", "add", clusterVolume, "/typo", "--client", "@dekss")
	deadline := time.Now().Add(longWait)
	for {
		out, _ := cluster.Nodes[0].Holdfast(t.Context(), "status") // the exit code reports the alert
		if strings.Contains(out, "@dekss") {
			break
		}
		if time.Now().After(deadline) {
			t.Fatalf("want the status to mention the unknown netgroup @dekss, got:\n%s", out)
		}
		time.Sleep(time.Second)
	}
}

// NLM procedures and statuses.
const (
	nlmGranted   = 5
	nlmLockMsg   = 7
	nlmUnlockMsg = 9
	// nlmResultOffset leads from the number of a _MSG procedure to that of its _RES callback.
	nlmResultOffset = 5

	nlmOK      = 0
	nlmDenied  = 1
	nlmBlocked = 3
)

// udpLockd is a client like macOS: its port mapper and its lock manager have only UDP, and it
// sends the asynchronous procedures.
type udpLockd struct {
	t       *testing.T
	conn    *net.UDPConn // on port 111, for both programs
	xid     uint32
	calls   chan rpc.Call // the server's, except NULL
	replies chan []byte
}

// serve answers the server's calls, and passes replies and callbacks on to the channels, until the
// socket is closed.
func (l *udpLockd) serve() {
	for {
		buf := make([]byte, 4096)
		n, from, err := l.conn.ReadFromUDPAddrPort(buf)
		if err != nil {
			return
		}

		var call rpc.Call
		if rpc.ParseCall(buf[:n], &call) != nil {
			offer(l.replies, buf[:n])
			continue
		}

		var reply xdr.Encoder
		rpc.AppendAccepted(&reply, call.XID, rpc.Success)
		switch {
		case from.Addr().String() != clusterAddr:
			l.t.Errorf("got a call from %v, want it from the volume's address %s", from, clusterAddr)
		case call.Prog == rpc.ProgPortmap:
			reply.Uint32(111)
		case call.Proc == nlmGranted:
			reply.Opaque(nil)
			reply.Uint32(nlmOK)
			offer(l.calls, call)
		case call.Proc != 0:
			// The _RES callbacks have no reply.
			offer(l.calls, call)
			continue
		}
		_, _ = l.conn.WriteToUDPAddrPort(reply.Bytes(), from) // the server tries again
	}
}

// offer sends a value, or drops it if the channel is full.
func offer[T any](to chan T, v T) {
	select {
	case to <- v:
	default:
	}
}

// exchange repeats the call with the current XID until answered accepts a reply or a callback.
func (l *udpLockd) exchange(prog, vers, proc uint32, args []byte, answered func(reply []byte, call *rpc.Call) bool) {
	l.t.Helper()
	var request xdr.Encoder
	rpc.AppendCall(&request, l.xid, prog, vers, proc, &rpc.Auth{})
	request.Raw(args)

	server := netip.AddrPortFrom(netip.MustParseAddr(clusterAddr), clusterNFSPort)
	for range 60 {
		_, _ = l.conn.WriteToUDPAddrPort(request.Bytes(), server)

		timeout := time.After(time.Second)
		for waiting := true; waiting; {
			select {
			case reply := <-l.replies:
				if len(reply) > 3*request.Len() {
					l.t.Errorf("got a reply of %d bytes to a call of %d, want at most three times its size",
						len(reply), request.Len())
				}
				if answered(reply, &rpc.Call{}) {
					return
				}
			case call := <-l.calls:
				if answered(nil, &call) {
					return
				}
			case <-timeout:
				waiting = false
			}
		}
	}
	l.t.Fatalf("no answer to procedure %d of program %d", proc, prog)
}

// call makes a synchronous call with a new XID, and returns its results.
func (l *udpLockd) call(prog, vers, proc uint32, args []byte) (results []byte, err error) {
	l.t.Helper()
	l.xid++
	l.exchange(prog, vers, proc, args, func(reply []byte, _ *rpc.Call) bool {
		var xid uint32
		xid, results, err = rpc.ParseReply(reply)
		return xid == l.xid
	})
	return results, err
}

// message sends LOCK_MSG or UNLOCK_MSG for a whole file, and checks the status in the callback. It
// reports whether a grant arrived meanwhile.
func (l *udpLockd) message(xid, proc uint32, handle []byte, svid uint32, block bool, want uint32) (granted bool) {
	l.t.Helper()
	l.xid = xid
	cookie := fmt.Append(nil, xid)

	var args xdr.Encoder
	args.Opaque(cookie)
	if proc == nlmLockMsg {
		args.Bool(block)
		args.Bool(true) // exclusive
	}
	args.String("mac")
	args.Opaque(handle)
	args.String("owner")
	args.Uint32(svid)
	args.Raw(make([]byte, 16+8)) // the range, reclaim and state

	l.exchange(rpc.ProgNLM, 4, proc, args.Bytes(), func(_ []byte, call *rpc.Call) bool {
		granted = granted || call.Proc == nlmGranted
		d := xdr.NewDecoder(call.Args)
		if call.Proc != proc+nlmResultOffset || !bytes.Equal(d.Opaque(64), cookie) {
			return false
		}
		if got := d.Uint32(); got != want {
			l.t.Fatalf("call %d has the status %d, want %d", xid, got, want)
		}
		return true
	})
	return granted
}

// TestLocksOverUDP locks like macOS, through the loss of the leader.
func TestLocksOverUDP(t *testing.T) {
	t.Parallel()
	lab := ForTest(t)
	cluster := formCluster(t, lab, ClusterOptions{Roles: DataNodes(3)})
	netns, err := lab.Net.AddNode("mac", "10.94.0.67")
	if err != nil {
		t.Fatal(err)
	}
	command(t, cluster.Nodes[0], "export", "add", clusterVolume, "/"+strings.Repeat("mac", 40), "--client", "10.94.0.1")

	lockd := &udpLockd{t: t, calls: make(chan rpc.Call, 64), replies: make(chan []byte, 64)}
	var tcp *rpc.Conn
	err = inNamespace(netns, func() (err error) {
		lockd.conn, err = net.ListenUDP("udp4", &net.UDPAddr{Port: 111})
		if err != nil {
			return err
		}
		server := fmt.Sprintf("%s:%d", clusterAddr, clusterNFSPort)
		tcp, err = rpc.DialReserved(t.Context(), netip.Addr{}, server, rpc.ConnConfig{})
		return err
	})
	if err != nil {
		t.Fatal(err)
	}

	var work sync.WaitGroup
	defer work.Wait()
	defer lockd.conn.Close()
	defer tcp.Close()
	work.Go(lockd.serve)
	work.Go(func() { _ = tcp.Run() })

	const (
		mountMnt    = 1
		mountExport = 5
		nfsNull     = 0
		nfsCreate   = 8
	)
	if _, err := lockd.call(rpc.ProgMount, 3, mountExport, nil); !errors.Is(err, &rpc.ReplyError{Stat: rpc.SystemErr}) {
		t.Errorf("a long list of exports over UDP: got %v, want SYSTEM_ERR", err)
	}
	if _, err := lockd.call(rpc.ProgNFS, 3, nfsNull, nil); !errors.Is(err, &rpc.ReplyError{Stat: rpc.ProgUnavail}) {
		t.Errorf("NFS over UDP: got %v, want PROG_UNAVAIL", err)
	}

	var path, create xdr.Encoder
	path.String("/data")
	results, err := lockd.call(rpc.ProgMount, 3, mountMnt, path.Bytes())
	d := xdr.NewDecoder(results)
	if err != nil || d.Uint32() != 0 {
		t.Fatalf("MNT: got %x, %v, want MNT3_OK", results, err)
	}

	create.Opaque(d.Opaque(64))
	create.String("file")
	create.Raw(make([]byte, 7*4)) // UNCHECKED, and no attributes
	results, err = tcp.Call(t.Context(), rpc.ProgNFS, 3, nfsCreate, &rpc.Auth{}, create.Bytes())
	d = xdr.NewDecoder(results)
	if err != nil || d.Uint32() != 0 || !d.Bool() {
		t.Fatalf("CREATE: got %x, %v, want NFS3_OK and a file handle", results, err)
	}
	handle := d.Opaque(64)

	// Process 1 holds the lock and process 2 waits for it when the leader is lost.
	lockd.message(10, nlmLockMsg, handle, 1, false, nlmOK)
	lockd.message(11, nlmUnlockMsg, handle, 1, false, nlmOK)
	lockd.message(12, nlmLockMsg, handle, 1, false, nlmOK)
	lockd.message(13, nlmLockMsg, handle, 2, true /* block */, nlmBlocked)

	loseLeader(t, cluster, nil, LossKill)
	lockd.message(11, nlmUnlockMsg, handle, 1, false, nlmOK) // a late duplicate, which must release nothing
	if lockd.message(14, nlmLockMsg, handle, 3, false, nlmDenied) {
		t.Fatal("the waiter was granted the lock, want it to wait while the lock is held")
	}

	granted := lockd.message(15, nlmUnlockMsg, handle, 1, false, nlmOK)
	for timeout := time.After(longWait); !granted; {
		select {
		case call := <-lockd.calls:
			granted = call.Proc == nlmGranted
		case <-timeout:
			t.Fatal("the waiter got no callback, want GRANTED after the unlock")
		}
	}
	lockd.message(16, nlmLockMsg, handle, 3, false, nlmDenied)
	lockd.message(17, nlmUnlockMsg, handle, 2, false, nlmOK)

	const pairs = 1000
	start := time.Now()
	for i := range uint32(pairs) {
		lockd.message(100+2*i, nlmLockMsg, handle, 1, false, nlmOK)
		lockd.message(101+2*i, nlmUnlockMsg, handle, 1, false, nlmOK)
	}
	t.Logf("%.0f requests per second", 2*pairs/time.Since(start).Seconds())
}
