//go:build clients

package lab

import (
	"encoding/binary"
	"fmt"
	"io"
	"math/rand/v2"
	"net"
	"strings"
	"sync"
	"sync/atomic"
	"testing"

	"github.com/google/go-cmp/cmp"

	"holdfast/internal/wire/rpc"
	"holdfast/internal/wire/xdr"
	"holdfast/test/seed"
)

// aclServers starts a cluster and the kernel's server, which both export /acl, and returns count
// more machines. The kernel's machine has the files in /mnt/acl.
func aclServers(t *testing.T, count int) (l *Lab, c *Cluster, knfsd *Machine, others []*Machine) {
	t.Helper()
	needPrograms(t, "rpc.nfsd", "mkfs.ext4")
	l = ForTest(t)
	machines, err := l.BootMachines(t.Context(), 1+count, "nfsd")
	if err != nil {
		t.Fatal(err)
	}
	c, _ = startCluster(t, l, 0)
	command(t, c.Nodes[0], "export", "add", clusterVolume, "/acl", "--client", "10.94.0.0/24:rw,no_root_squash,insecure", "--mode", "0777")
	sh(t, machines[0].Guest(), `mkfs.ext4 -qF -N65536 -J size=16 -E nodiscard /dev/sda; mount /dev/sda /mnt; mkdir -m 777 /mnt/acl
		mount -t nfsd none /proc/fs/nfsd
		mkdir /run/pipes; mount -t rpc_pipefs none /run/pipes; nfsdcld -p /run/pipes
		touch /var/lib/nfs/etab /var/lib/nfs/rmtab; rpcbind
		for dir in fsid=0:/mnt fsid=1:/mnt/acl; do exportfs -i -o rw,async,insecure,no_root_squash,no_subtree_check,${dir%:*} "*:${dir#*:}"; done
		[ ! -e /etc/nfs.conf ] || mount --bind /dev/null /etc/nfs.conf # its manage-gids ignores the groups in a call
		rpc.mountd -p 20048; rpc.nfsd --grace-time 10 -V 4.0 8
		until grep -q Y /proc/fs/nfsd/v4_end_grace; do sleep .2; done`)
	return l, c, machines[0], machines[1:]
}

// TestACLs uses ACLs with the tools of a Linux client, before and after a failover.
func TestACLs(t *testing.T) {
	t.Parallel()
	needPrograms(t, "mount.nfs", "setfacl", "setfattr", "nfs4_setfacl", "setpriv", "rsync")
	_, c, knfsd, clients := aclServers(t, 1)
	run := func(script, want string) {
		t.Helper()
		const prelude = `as() { id=$1; shift; setpriv --reuid $id --regid $id --groups $id "$@" 2>/dev/null && echo yes || echo no; }
			posix() { getfacl -cnE "$@" | xargs; }; nfs4() { nfs4_getfacl "$1" | grep -v '^#' | xargs; }
			cd /mnt; `
		if got := strings.Join(strings.Fields(sh(t, clients[0].Guest(), prelude+script)), " "); got != want {
			t.Errorf("%s:\n got %s\nwant %s", script, got, want)
		}
	}
	run(fmt.Sprintf(`mount -t tmpfs none /mnt; cd /mnt; mkdir 3 4.1 4.2 old3 old4.2
		for v in 3 4.1 4.2; do mount -t nfs -o nolock,actimeo=0,vers=$v %s:/acl $v; done
		mount -t nfs -o nolock,actimeo=0,vers=3 %[2]s:/mnt/acl old3; mount -t nfs -o vers=4.2 %[2]s:/acl old4.2`, clusterAddr, knfsd.Addr), "")
	run(`umask 077; touch 3/posix 4.2/nfs4; mkdir 3/team
		setfacl -m u:4001:r 3/posix; nfs4_setfacl -a A::4001:RW 4.2/nfs4; setfacl -m g:4002:rwx,d:g:4002:rwx 3/team`, "")
	for round := range 2 {
		if round == 1 {
			if _, err := c.Lose(t.Context(), awaitHealthy(t, c), LossKill); err != nil {
				t.Fatal(err)
			}
		}
		run("posix 3/posix", "user::rw- user:4001:r-- group::--- mask::r-- other::---")
		run("posix 3/nfs4", "user::rw- user:4001:rw- group::--- mask::rw- other::---")
		run("nfs4 4.2/posix", "A::OWNER@:rwatTcCy A::4001:rtcy A::GROUP@:tcy A::EVERYONE@:tcy")
		for _, v := range []string{"3", "4.1", "4.2"} {
			vars := fmt.Sprintf("v=%s n=%[1]s-%d; ", v, round)
			run(vars+`as 4001 cat $v/posix; as 4002 cat $v/posix; as 4001 truncate -s0 $v/posix; as 4001 truncate -s0 $v/nfs4; as 4001 ls $v/team`, "yes no no yes no")
			run(vars+`chmod g= $v/posix; as 4001 cat $v/posix; chmod g=r $v/posix; as 4001 cat $v/posix`, "no yes")
			// NFSv4.1 cannot leave the umask to the server.
			mask := map[bool]string{false: "rwx", true: "r-x"}[v == "4.1"]
			run(vars+`umask 022; as 4002 mkdir $v/team/$n; as 4002 touch $v/team/$n/f; posix -a 3/team/$n 3/team/$n/f`, fmt.Sprintf(
				"yes yes user::rwx group::--- group:4002:rwx mask::%s other::--- user::rw- group::--- group:4002:rwx mask::%s- other::---", mask, mask[:2]))
		}
	}
	run(`as 4001 setfacl -m u:4001:rw 3/posix; as 4001 nfs4_setfacl -a A::4001:W 4.2/posix >/dev/null; setfacl -b 3/posix; posix 3/posix`, "no user::rw- group::--- other::---")
	run(`nfs4_setfacl -s A::OWNER@:RWX 4.2/team; posix 3/team`, "user::rwx group::--- other::---")
	run(`touch 3/long; setfacl -m $(seq -s, -f u:%g:r 5001 6020) 3/long; nfs4 4.2/long | wc -w; as 6020 cat 4.2/long`, "1023 yes")

	sh(t, knfsd.Guest(), `cd /mnt/acl; mkdir -p tree/dir/plain; cd tree; echo 1 >secret; echo 2 >dir/plain/f; mkfifo fifo; ln secret link; ln -s secret symlink
		chmod 600 secret; setfacl -m u:4001:rw secret fifo; setfacl -m u:4003:-,g:4002:rx,d:g:4002:rwx dir; touch dir/inherited masked
		setfacl -m u:4001:rwx,m::r masked; setfattr -n user.k -v v secret`)
	const list = `list() { (cd $1; find . ! -type l | sort | xargs getfacl -n); }; `
	run(list+`cp -a old3/tree 3/cp; rsync -aHAX old3/tree/ 3/rsync; list old3/tree >want; for d in cp rsync; do list 3/$d | diff want -; done; grep -c 400 want`, "8")
	run(list+`rsync -aHX old4.2/tree/ 4.2/rsync; list 3/rsync | diff want -; getfattr --only-values -n user.k 4.2/rsync/secret`, "v")
	// Whether the tools copy NFSv4 ACLs must not depend on the server.
	for _, copier := range []string{"cp -aT", "rsync -aHAX", "rsync -aHX --filter='+x *'"} {
		run(list+fmt.Sprintf(`for to in old4.2 4.2; do rm -rf $to/copy; %s old4.2/tree/ $to/copy; done; list old3/copy >want; list 3/copy | diff want -`, copier), "")
	}
	run("grep -c 400 want", "8")
}

// TestACLsMatchKnfsd gives random files the same random ACLs and modes on both servers, and
// compares what random users may do with them, and how they look in both protocols.
func TestACLsMatchKnfsd(t *testing.T) {
	t.Parallel()
	const files, workers = 3000, 4
	l, c, knfsd, _ := aclServers(t, 0)
	var next, decisions, differences atomic.Int64
	var wg sync.WaitGroup
	for range workers {
		kernel := dialACLClient(t, l, Export{Addr: knfsd.Addr, Path: "/mnt/acl", Port: 2049, MountPort: 20048})
		export := c.Export()
		export.Path = "/acl"
		ours := dialACLClient(t, l, export)
		wg.Go(func() {
			for seed := next.Add(1); seed <= files && differences.Load() < 5; seed = next.Add(1) {
				if diff := cmp.Diff(kernel.try(uint64(seed)), ours.try(uint64(seed))); diff != "" || kernel.err != nil || ours.err != nil {
					differences.Add(1)
					t.Errorf("seed %d: %v, %v (-knfsd +holdfast):\n%s\n%s", seed, kernel.err, ours.err, diff, strings.Join(ours.log, "\n"))
				}
			}
			decisions.Add(ours.decisions)
		})
	}
	wg.Wait()
	t.Logf("compared %d decisions on %d files", decisions.Load(), files)
}

// aclClient makes raw calls, which lets it act as any user. It keeps the first error.
type aclClient struct {
	conn      net.Conn
	root      []byte
	xid       uint32
	rnd       *rand.Rand
	log       []string
	decisions int64
	err       error
}

var superuser = &rpc.Auth{Flavor: rpc.AuthSys}

func dialACLClient(t *testing.T, l *Lab, e Export) *aclClient {
	t.Helper()
	c := &aclClient{xid: seed.Rand(t).Uint32()}
	dial := func(port int) {
		c.conn, c.err = l.Net.Dial(t.Context(), fmt.Sprintf("%s:%d", e.Addr, port))
		if c.err != nil {
			t.Fatal(c.err)
		}
		conn := c.conn
		t.Cleanup(func() { conn.Close() })
	}
	dial(e.MountPort)
	st, d := c.call(superuser, rpc.ProgMount, 3, 1, e.Path)
	c.root = d.Opaque(64)
	if st != 0 || c.err != nil {
		t.Fatalf("mount %v: status %d, %v", e, st, c.err)
	}
	dial(e.Port)
	return c
}

// encodeAll encodes numbers, strings, and lists of them.
func encodeAll(e *xdr.Encoder, args []any) []byte {
	for _, arg := range args {
		switch v := arg.(type) {
		case int:
			e.Uint32(uint32(v))
		case string:
			e.String(v)
		case []byte:
			e.Opaque(v)
		case []any:
			encodeAll(e, v)
		}
	}
	return e.Bytes()
}

// call returns the status of a procedure and the results that follow it.
func (c *aclClient) call(user *rpc.Auth, prog, vers, proc uint32, args ...any) (uint32, *xdr.Decoder) {
	e := xdr.NewEncoder(make([]byte, 4))
	c.xid++
	rpc.AppendCall(e, c.xid, prog, vers, proc, user)
	record := encodeAll(e, args)
	binary.BigEndian.PutUint32(record, 1<<31|uint32(len(record)-4))
	if c.err == nil {
		_, c.err = c.conn.Write(record)
	}
	if c.err == nil {
		_, c.err = io.ReadFull(c.conn, record[:4])
	}
	if c.err == nil {
		record = make([]byte, binary.BigEndian.Uint32(record)&^(1<<31))
		_, c.err = io.ReadFull(c.conn, record)
	}
	if c.err == nil {
		_, record, c.err = rpc.ParseReply(record)
	}
	d := xdr.NewDecoder(record)
	return d.Uint32(), d
}

func (c *aclClient) note(format string, args ...any) {
	c.log = append(c.log, fmt.Sprintf(format, args...))
}

// id returns one of few IDs, so that they often match.
func (c *aclClient) id() int { return 4000 + c.rnd.IntN(5) }

func (c *aclClient) user() *rpc.Auth {
	if c.rnd.IntN(12) == 0 {
		return superuser
	}
	return &rpc.Auth{Flavor: rpc.AuthSys, UID: uint32(c.id()), GID: uint32(c.id()), Groups: []uint32{uint32(c.id())}[:c.rnd.IntN(2)]}
}

// create makes a file or a directory. attrs are the mode, owner and group of a sattr3.
func (c *aclClient) create(user *rpc.Auth, parent []byte, name string, dir bool, attrs ...any) []byte {
	proc, how := uint32(8), []any{1}
	if dir {
		proc, how = 9, nil
	}
	st, d := c.call(user, rpc.ProgNFS, 3, proc, parent, name, how, attrs, 0, 0, 0)
	c.note("%+v creates %s (directory: %v) with %o: %d", *user, name, dir, attrs, st)
	if st != 0 || !d.Bool() {
		return nil
	}
	return d.Opaque(64)
}

// posixACL returns a random ACL in the format of SETACL.
func (c *aclClient) posixACL(flag int) []any {
	var entries []any
	for _, tag := range []int{1, 2, 4, 8, 16, 32} {
		for id := 4000; id < 4005; id++ {
			if named := tag == 2 || tag == 8; (named && c.rnd.IntN(3) == 0) || (!named && id == 4000) {
				entries = append(entries, []any{tag | flag, id, c.rnd.IntN(8)})
			}
		}
	}
	return []any{len(entries), len(entries), entries}
}

// nfs4ACL returns random ACEs, except for those that docs/how-to/use-acls.md lists as differences.
func (c *aclClient) nfs4ACL(dir bool) (aces []any) {
	flags := []int{0}
	if dir && c.rnd.IntN(2) == 0 {
		flags = []int{0, 3, 11}
	}
	pick := func(from ...int) int { return from[c.rnd.IntN(len(from))] }
	// An unused group keeps the masks from becoming empty.
	aces = append(aces, []any{0, 0x40, 1, "4999"})
	if len(flags) > 1 {
		aces = append(aces, []any{0, 0x4b, 0x67, "4999"})
	}
	for range c.rnd.IntN(9) {
		name, flag := []string{"OWNER@", "GROUP@", "EVERYONE@", fmt.Sprint(c.id()), fmt.Sprint(c.id())}[c.rnd.IntN(5)], pick(flags...)
		if name[0] == '4' {
			flag |= pick(0, 0x40)
		}
		aces = append(aces, []any{pick(0, 0, 1), flag, pick(0, 1) | pick(0, 0, 2, 6, 0x46, 0x46) | pick(0, 0x20) | pick(0, 0x160180), name})
	}
	for _, name := range []string{"OWNER@", "GROUP@", "EVERYONE@"} {
		aces = append(aces, []any{0, flags[len(flags)/2], 0x80, name})
	}
	return aces
}

// inspect notes a file's mode, owners and ACLs, and what some users may do with it.
func (c *aclClient) inspect(fh []byte, dir bool) {
	st, d := c.call(c.user(), rpc.ProgNFSACL, 3, 1, fh, 15)
	d.Fixed(8)
	mode, _, uid, gid := d.Uint32()&0o7777, d.Uint32(), d.Uint32(), d.Uint32()
	d.Fixed(64)
	c.note("GETACL: %d, mode %o, %d:%d, %x", st, mode, uid, gid, d.Rest())
	st, d = c.call(c.user(), rpc.ProgNFS, 4, 1, "", 0, 2, 22, fh, 9, 1, 3<<12) // PUTFH, GETATTR of acl and aclsupport
	c.note("GETATTR: %d, %x", st, d.Rest())
	for range 4 {
		user := c.user()
		access, d := c.call(user, rpc.ProgNFS, 3, 4, fh, 63)
		d.Fixed(88)
		var reads, writes uint32
		if dir {
			reads, _ = c.call(user, rpc.ProgNFS, 3, 16, fh, 0, 0, 0, 0, 4096)
			writes, _ = c.call(user, rpc.ProgNFS, 3, 3, fh, "missing")
		} else {
			reads, _ = c.call(user, rpc.ProgNFS, 3, 6, fh, 0, 0, 1)
			writes, _ = c.call(user, rpc.ProgNFS, 3, 7, fh, 0, 0, 1, 0, "x")
		}
		c.note("%+v: ACCESS %d, %x; READ or READDIR %d; WRITE or LOOKUP %d", *user, access, d.Uint32(), reads, writes)
		c.decisions += 3
	}
}

// try puts one file through random changes, and returns all that it has observed.
func (c *aclClient) try(seed uint64) []string {
	c.rnd = rand.New(rand.NewPCG(seed, 0))
	c.log = nil
	dir, owner := c.rnd.IntN(2) == 0, c.user()
	fh := c.create(superuser, c.root, fmt.Sprint(seed), dir, 1, c.rnd.IntN(0o1000), 1, int(owner.UID), 1, c.id())
	if fh == nil {
		c.err = fmt.Errorf("cannot create file %d: %v", seed, c.err)
		return c.log
	}
	if dir { // a file would lose the bit when it is written, on conditions that vary among kernels
		c.call(superuser, rpc.ProgNFS, 3, 2, fh, 1, c.rnd.IntN(0o1000)|0o2000*c.rnd.IntN(2), 0, 0, 0, 0, 0, 0)
	}
	user := []*rpc.Auth{owner, owner, owner, owner, superuser, c.user()}[c.rnd.IntN(6)]
	if c.rnd.IntN(3) == 0 {
		aces := c.nfs4ACL(dir)
		st, _ := c.call(user, rpc.ProgNFS, 4, 1, "", 0, 2, 22, fh, 34, 0, 0, 0, 0, 1, 1<<12, encodeAll(new(xdr.Encoder), []any{len(aces), aces}))
		c.note("%+v sets %v: %d", *user, aces, st)
	} else {
		acls := []any{5, c.posixACL(0), 0, 0}
		if dir && c.rnd.IntN(4) > 0 {
			acls = []any{5, c.posixACL(0), c.posixACL(0x1000)}
		}
		st, _ := c.call(user, rpc.ProgNFSACL, 3, 2, fh, acls)
		c.note("%+v sets %v: %d", *user, acls, st)
	}
	if mode := c.rnd.IntN(0o1000); c.rnd.IntN(3) == 0 {
		st, _ := c.call(owner, rpc.ProgNFS, 3, 2, fh, 1, mode, 0, 0, 0, 0, 0, 0)
		c.note("chmod %o: %d", mode, st)
	}
	c.inspect(fh, dir)
	for i := 0; dir && i < 3; i++ {
		c.decisions++
		if child := c.create(c.user(), fh, fmt.Sprint(i), i == 1, 1, c.rnd.IntN(0o1000), 0, 0); child != nil {
			c.inspect(child, i == 1)
		}
	}
	return c.log
}
