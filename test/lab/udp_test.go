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
	c, guests := startCluster(t, ForTest(t), 1)
	script := fmt.Sprintf(`set -e
for program in "100005 3" "100021 4" "100024 1"; do rpcinfo -T udp %[1]s $program; done
if rpcinfo -T udp %[1]s 100003 3; then exit 1; fi
showmount -e %[1]s | grep /data
mount -t nfs -o vers=3,nolock,proto=tcp,mountproto=udp %[1]s:/data /mnt
grep mountproto=udp /proc/mounts
echo x >>/mnt/f
umount /mnt`, clusterAddr)
	t.Log(sh(t, guests[0], script))
	loseLeader(t, c, nil, LossKill)
	sh(t, guests[0], script)
}

// TestNetgroup admits Linux through a nested netgroup, and refuses it through another netgroup.
func TestNetgroup(t *testing.T) {
	t.Parallel()
	needPrograms(t, "mount.nfs")
	c, guests := startCluster(t, ForTest(t), 1)
	// "ip netns exec" can only replace files that exist.
	if f, err := os.OpenFile("/etc/netgroup", os.O_CREATE|os.O_EXCL, 0o644); err == nil {
		t.Cleanup(func() { _ = errors.Join(f.Close(), os.Remove(f.Name())) })
	}
	for _, n := range c.Nodes {
		dir := filepath.Join("/etc/netns", n.netns)
		err := os.MkdirAll(dir, 0o755)
		t.Cleanup(func() { _ = os.RemoveAll(dir) })
		for name, text := range map[string]string{
			"hosts": "127.0.0.1 localhost\n10.94.0.51 client.example.org\n", "nsswitch.conf": "hosts: files\nnetgroup: files\n",
			"netgroup": "desks (client,,)\nall desks (other,,)\nusers (-,client,)\n",
		} {
			err = errors.Join(err, os.WriteFile(filepath.Join(dir, name), []byte(text), 0o644))
		}
		if err := errors.Join(err, n.Process.Kill(), n.Start()); err != nil {
			t.Fatal(err)
		}
		awaitHealthy(t, c)
	}
	command(t, c.Nodes[0], "export", "add", clusterVolume, "/in", "--client", "@all:rw,no_root_squash")
	command(t, c.Nodes[0], "export", "add", clusterVolume, "/out", "--client", "@users:rw")
	script := fmt.Sprintf(`set -e
for v in 3,nolock 4.2; do
	mount -t nfs -o vers=$v %[1]s:/in /mnt; echo x >>/mnt/f; umount /mnt
	if mount -t nfs -o vers=$v %[1]s:/out /mnt; then exit 1; fi
done`, clusterAddr)
	t.Log(sh(t, guests[0], script))
	loseLeader(t, c, nil, LossKill)
	sh(t, guests[0], script)
	command(t, c.Nodes[0], "export", "add", clusterVolume, "/typo", "--client", "@dekss")
	for deadline := time.Now().Add(longWait); ; time.Sleep(time.Second) {
		out, _ := c.Nodes[0].Holdfast(t.Context(), "status") // the exit code reports the alert
		if strings.Contains(out, "@dekss") {
			break
		}
		if time.Now().After(deadline) {
			t.Fatalf("the status does not mention the unknown netgroup:\n%s", out)
		}
	}
}

// NLM procedures and statuses.
const (
	nlmGranted, nlmLockMsg, nlmUnlockMsg = 5, 7, 9
	nlmOK, nlmDenied, nlmBlocked         = 0, 1, 3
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
		var e xdr.Encoder
		rpc.AppendAccepted(&e, call.XID, rpc.Success)
		switch {
		case from.Addr().String() != clusterAddr:
			l.t.Errorf("a call from %v", from)
		case call.Prog == rpc.ProgPortmap:
			e.Uint32(111)
		case call.Proc == nlmGranted:
			e.Opaque(nil)
			e.Uint32(nlmOK)
			offer(l.calls, call)
		case call.Proc != 0:
			offer(l.calls, call)
			continue
		}
		_, _ = l.conn.WriteToUDPAddrPort(e.Bytes(), from) // the server tries again
	}
}

func offer[T any](to chan T, v T) {
	select {
	case to <- v:
	default:
	}
}

// exchange repeats the call with the current XID until answered accepts a reply or a callback.
func (l *udpLockd) exchange(prog, vers, proc uint32, args []byte, answered func(reply []byte, call *rpc.Call) bool) {
	l.t.Helper()
	var e xdr.Encoder
	rpc.AppendCall(&e, l.xid, prog, vers, proc, &rpc.Auth{})
	e.Raw(args)
	for range 60 {
		_, _ = l.conn.WriteToUDPAddrPort(e.Bytes(), netip.AddrPortFrom(netip.MustParseAddr(clusterAddr), clusterNFSPort))
		for timeout := time.After(time.Second); timeout != nil; {
			select {
			case reply := <-l.replies:
				if len(reply) > 3*e.Len() {
					l.t.Errorf("a reply of %d bytes to a call of %d", len(reply), e.Len())
				}
				if answered(reply, &rpc.Call{}) {
					return
				}
			case call := <-l.calls:
				if answered(nil, &call) {
					return
				}
			case <-timeout:
				timeout = nil
			}
		}
	}
	l.t.Fatalf("no answer to procedure %d of program %d", proc, prog)
}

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
func (l *udpLockd) message(xid, proc uint32, fh []byte, svid uint32, block bool, want uint32) (granted bool) {
	l.t.Helper()
	l.xid = xid
	cookie := fmt.Append(nil, xid)
	var e xdr.Encoder
	e.Opaque(cookie)
	if proc == nlmLockMsg {
		e.Bool(block)
		e.Bool(true)
	}
	e.String("mac")
	e.Opaque(fh)
	e.String("owner")
	e.Uint32(svid)
	e.Raw(make([]byte, 16+8)) // the range, reclaim and state
	l.exchange(rpc.ProgNLM, 4, proc, e.Bytes(), func(_ []byte, call *rpc.Call) bool {
		granted = granted || call.Proc == nlmGranted
		d := xdr.NewDecoder(call.Args)
		if call.Proc != proc+5 || !bytes.Equal(d.Opaque(64), cookie) {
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
	c := formCluster(t, lab, ClusterOptions{Roles: DataNodes(3)})
	netns, err := lab.Net.AddNode("mac", "10.94.0.67")
	if err != nil {
		t.Fatal(err)
	}
	command(t, c.Nodes[0], "export", "add", clusterVolume, "/"+strings.Repeat("mac", 40), "--client", "10.94.0.1")
	l := &udpLockd{t: t, calls: make(chan rpc.Call, 64), replies: make(chan []byte, 64)}
	var tcp *rpc.Conn
	err = inNamespace(netns, func() (err error) {
		if l.conn, err = net.ListenUDP("udp4", &net.UDPAddr{Port: 111}); err == nil {
			tcp, err = rpc.DialReserved(t.Context(), netip.Addr{}, fmt.Sprintf("%s:%d", clusterAddr, clusterNFSPort), rpc.ConnConfig{})
		}
		return err
	})
	if err != nil {
		t.Fatal(err)
	}
	var work sync.WaitGroup
	defer work.Wait()
	defer l.conn.Close()
	defer tcp.Close()
	work.Go(l.serve)
	work.Go(func() { _ = tcp.Run() })

	if _, err := l.call(rpc.ProgMount, 3, 5, nil); !errors.Is(err, &rpc.ReplyError{Stat: rpc.SystemErr}) {
		t.Errorf("a long list of exports: %v", err)
	}
	if _, err := l.call(rpc.ProgNFS, 3, 0, nil); !errors.Is(err, &rpc.ReplyError{Stat: rpc.ProgUnavail}) {
		t.Errorf("NFS over UDP: %v", err)
	}
	var path, create xdr.Encoder
	path.String("/data")
	results, err := l.call(rpc.ProgMount, 3, 1, path.Bytes())
	d := xdr.NewDecoder(results)
	if err != nil || d.Uint32() != 0 {
		t.Fatalf("MNT: %x, %v", results, err)
	}
	create.Opaque(d.Opaque(64))
	create.String("file")
	create.Raw(make([]byte, 7*4)) // UNCHECKED, and no attributes
	results, err = tcp.Call(t.Context(), rpc.ProgNFS, 3, 8, &rpc.Auth{}, create.Bytes())
	if d = xdr.NewDecoder(results); err != nil || d.Uint32() != 0 || !d.Bool() {
		t.Fatalf("CREATE: %x, %v", results, err)
	}
	fh := d.Opaque(64)

	l.message(10, nlmLockMsg, fh, 1, false, nlmOK)
	l.message(11, nlmUnlockMsg, fh, 1, false, nlmOK)
	l.message(12, nlmLockMsg, fh, 1, false, nlmOK)
	l.message(13, nlmLockMsg, fh, 2, true, nlmBlocked)
	loseLeader(t, c, nil, LossKill)
	l.message(11, nlmUnlockMsg, fh, 1, false, nlmOK) // a late duplicate, which must release nothing
	if l.message(14, nlmLockMsg, fh, 3, false, nlmDenied) {
		t.Fatal("the lock was granted twice")
	}
	granted := l.message(15, nlmUnlockMsg, fh, 1, false, nlmOK)
	for timeout := time.After(longWait); !granted; {
		select {
		case call := <-l.calls:
			granted = call.Proc == nlmGranted
		case <-timeout:
			t.Fatal("the waiter got no callback")
		}
	}
	l.message(16, nlmLockMsg, fh, 3, false, nlmDenied)
	l.message(17, nlmUnlockMsg, fh, 2, false, nlmOK)
	const pairs = 1000
	start := time.Now()
	for i := range uint32(pairs) {
		l.message(100+2*i, nlmLockMsg, fh, 1, false, nlmOK)
		l.message(101+2*i, nlmUnlockMsg, fh, 1, false, nlmOK)
	}
	t.Logf("%.0f requests per second", 2*pairs/time.Since(start).Seconds())
}
