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
func aclServers(t *testing.T, count int) (lab *Lab, cluster *Cluster, knfsd *Machine, others []*Machine) {
	t.Helper()
	needPrograms(t, "rpc.nfsd", "mkfs.ext4")

	lab = ForTest(t)
	machines, err := lab.BootMachines(t.Context(), 1+count, "nfsd")
	if err != nil {
		t.Fatal(err)
	}

	cluster, _ = startCluster(t, lab, 0)
	command(t, cluster.Nodes[0], "export", "add", clusterVolume, "/acl", "--client",
		"10.94.0.0/24:rw,no_root_squash,insecure", "--mode", "0777")

	sh(t, machines[0].Guest(),
		`mkfs.ext4 -qF -N65536 -J size=16 -E nodiscard /dev/sda; mount /dev/sda /mnt; mkdir -m 777 /mnt/acl
		mount -t nfsd none /proc/fs/nfsd
		mkdir /run/pipes; mount -t rpc_pipefs none /run/pipes; nfsdcld -p /run/pipes
		touch /var/lib/nfs/etab /var/lib/nfs/rmtab; rpcbind
		for dir in fsid=0:/mnt fsid=1:/mnt/acl
		do exportfs -i -o rw,async,insecure,no_root_squash,no_subtree_check,${dir%:*} "*:${dir#*:}"; done
		[ ! -e /etc/nfs.conf ] || mount --bind /dev/null /etc/nfs.conf # its manage-gids ignores the groups in a call
		rpc.mountd -p 20048; rpc.nfsd --grace-time 10 -V 4.0 8
		until grep -q Y /proc/fs/nfsd/v4_end_grace; do sleep .2; done`)
	return lab, cluster, machines[0], machines[1:]
}

// TestACLs uses ACLs with the tools of a Linux client, before and after a failover.
func TestACLs(t *testing.T) {
	t.Parallel()
	needPrograms(t, "mount.nfs", "setfacl", "setfattr", "nfs4_setfacl", "setpriv", "rsync")
	_, cluster, knfsd, clients := aclServers(t, 1)

	run := func(script, want string) {
		t.Helper()
		const prelude = `as() { id=$1; shift; setpriv --reuid $id --regid $id --groups $id \
				"$@" 2>/dev/null && echo yes || echo no; }
			posix() { getfacl -cnE "$@" | xargs; }; nfs4() { nfs4_getfacl "$1" | grep -v '^#' | xargs; }
			cd /mnt; `
		if got := strings.Join(strings.Fields(sh(t, clients[0].Guest(), prelude+script)), " "); got != want {
			t.Errorf("%s:\n got %s\nwant %s", script, got, want)
		}
	}

	run(fmt.Sprintf(`mount -t tmpfs none /mnt; cd /mnt; mkdir 3 4.1 4.2 old3 old4.2
		for v in 3 4.1 4.2; do mount -t nfs -o nolock,actimeo=0,vers=$v %s:/acl $v; done
		mount -t nfs -o nolock,actimeo=0,vers=3 %[2]s:/mnt/acl old3; mount -t nfs -o vers=4.2 %[2]s:/acl old4.2`,
		clusterAddr, knfsd.Addr), "")
	run(`umask 077; touch 3/posix 4.2/nfs4; mkdir 3/team
		setfacl -m u:4001:r 3/posix; nfs4_setfacl -a A::4001:RW 4.2/nfs4; setfacl -m g:4002:rwx,d:g:4002:rwx 3/team`,
		"")

	for round := range 2 {
		if round == 1 {
			if _, err := cluster.Lose(t.Context(), awaitHealthy(t, cluster), LossKill); err != nil {
				t.Fatal(err)
			}
		}

		run("posix 3/posix", "user::rw- user:4001:r-- group::--- mask::r-- other::---")
		run("posix 3/nfs4", "user::rw- user:4001:rw- group::--- mask::rw- other::---")
		run("nfs4 4.2/posix", "A::OWNER@:rwatTcCy A::4001:rtcy A::GROUP@:tcy A::EVERYONE@:tcy")
		for _, version := range []string{"3", "4.1", "4.2"} {
			vars := fmt.Sprintf("v=%s n=%[1]s-%d; ", version, round)
			run(vars+
				`as 4001 cat $v/posix; as 4002 cat $v/posix; `+
				`as 4001 truncate -s0 $v/posix; as 4001 truncate -s0 $v/nfs4; as 4001 ls $v/team`, "yes no no yes no")
			run(vars+`chmod g= $v/posix; as 4001 cat $v/posix; chmod g=r $v/posix; as 4001 cat $v/posix`, "no yes")

			// NFSv4.1 cannot leave the umask to the server.
			mask := "rwx"
			if version == "4.1" {
				mask = "r-x"
			}
			run(vars+`umask 022; as 4002 mkdir $v/team/$n; as 4002 touch $v/team/$n/f; posix -a 3/team/$n 3/team/$n/f`,
				fmt.Sprintf("yes yes user::rwx group::--- group:4002:rwx mask::%s other::--- "+
					"user::rw- group::--- group:4002:rwx mask::%s- other::---", mask, mask[:2]))
		}
	}

	run(
		`as 4001 setfacl -m u:4001:rw 3/posix; as 4001 nfs4_setfacl -a A::4001:W 4.2/posix >/dev/null; `+
			`setfacl -b 3/posix; posix 3/posix`, "no user::rw- group::--- other::---")
	run(`nfs4_setfacl -s A::OWNER@:RWX 4.2/team; posix 3/team`, "user::rwx group::--- other::---")
	run(`touch 3/long; setfacl -m $(seq -s, -f u:%g:r 5001 6020) 3/long; nfs4 4.2/long | wc -w; as 6020 cat 4.2/long`,
		"1023 yes")

	// ACLs survive a copy from the kernel's server.
	sh(t, knfsd.Guest(),
		`cd /mnt/acl; mkdir -p tree/dir/plain; cd tree; echo 1 >secret; echo 2 >dir/plain/f
		mkfifo fifo; ln secret link; ln -s secret symlink
		chmod 600 secret; setfacl -m u:4001:rw secret fifo
		setfacl -m u:4003:-,g:4002:rx,d:g:4002:rwx dir; touch dir/inherited masked
		setfacl -m u:4001:rwx,m::r masked; setfattr -n user.k -v v secret`)
	const list = `list() { (cd $1; find . ! -type l | sort | xargs getfacl -n); }; `
	run(list+
		`cp -a old3/tree 3/cp; rsync -aHAX old3/tree/ 3/rsync; list old3/tree >want; `+
		`for d in cp rsync; do list 3/$d | diff want -; done; grep -c 400 want`, "8")
	run(list+
		`rsync -aHX old4.2/tree/ 4.2/rsync; list 3/rsync | diff want -; `+
		`getfattr --only-values -n user.k 4.2/rsync/secret`, "v")

	// Whether the tools copy NFSv4 ACLs must not depend on the server.
	for _, copier := range []string{"cp -aT", "rsync -aHAX", "rsync -aHX --filter='+x *'"} {
		run(list+
			fmt.Sprintf(
				`for to in old4.2 4.2; do rm -rf $to/copy; %s old4.2/tree/ $to/copy; done; `+
					`list old3/copy >want; list 3/copy | diff want -`, copier), "")
	}
	run("grep -c 400 want", "8")
}

// TestACLsMatchKnfsd gives random files the same random ACLs and modes on both servers, and
// compares what random users may do with them, and how they look in both protocols.
func TestACLsMatchKnfsd(t *testing.T) {
	t.Parallel()
	const files, workers = 3000, 4
	lab, cluster, knfsd, _ := aclServers(t, 0)

	var next, decisions, differences atomic.Int64
	var wg sync.WaitGroup
	for range workers {
		kernel := dialACLClient(t, lab, Export{Addr: knfsd.Addr, Path: "/mnt/acl", Port: 2049, MountPort: 20048})
		export := cluster.Export()
		export.Path = "/acl"
		ours := dialACLClient(t, lab, export)
		wg.Go(func() {
			for seed := next.Add(1); seed <= files && differences.Load() < 5; seed = next.Add(1) {
				want := kernel.try(uint64(seed))
				got := ours.try(uint64(seed))
				diff := cmp.Diff(want, got)
				if diff != "" || kernel.err != nil || ours.err != nil {
					differences.Add(1)
					t.Errorf("seed %d: got errors %v and %v, want none and no difference (-knfsd +holdfast):\n%s\n%s",
						seed, kernel.err, ours.err, diff, strings.Join(ours.log, "\n"))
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

// The procedures and NFSv4 operations that an aclClient uses. They are untyped for encodeAll.
const (
	rawMount = 1

	rawSetattr = 2
	rawLookup  = 3
	rawAccess  = 4
	rawRead    = 6
	rawWrite   = 7
	rawCreate  = 8
	rawMkdir   = 9
	rawReaddir = 16

	rawGetACL = 1
	rawSetACL = 2

	rawCompound  = 1
	rawOpGetattr = 9
	rawOpPutFH   = 22
	rawOpSetattr = 34
)

// dialACLClient fetches the root handle of an export and connects to its NFS port.
func dialACLClient(t *testing.T, lab *Lab, export Export) *aclClient {
	t.Helper()
	client := &aclClient{xid: seed.Rand(t).Uint32()}
	dial := func(port int) {
		client.conn, client.err = lab.Net.Dial(t.Context(), fmt.Sprintf("%s:%d", export.Addr, port))
		if client.err != nil {
			t.Fatal(client.err)
		}
		conn := client.conn
		t.Cleanup(func() { conn.Close() })
	}

	dial(export.MountPort)
	status, reply := client.call(superuser, rpc.ProgMount, 3, rawMount, export.Path)
	client.root = reply.Opaque(64)
	if status != 0 || client.err != nil {
		t.Fatalf("mount %v: got status %d and error %v, want success", export, status, client.err)
	}

	dial(export.Port)
	return client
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

	if c.err == nil {
		record, c.err = c.exchange(record)
	}

	reply := xdr.NewDecoder(record)
	status := reply.Uint32()
	return status, reply
}

// exchange sends a call, whose first four bytes are reserved for the record mark, and returns the
// results in the reply.
func (c *aclClient) exchange(record []byte) ([]byte, error) {
	const lastFragment = 1 << 31
	binary.BigEndian.PutUint32(record, lastFragment|uint32(len(record)-4))
	if _, err := c.conn.Write(record); err != nil {
		return nil, err
	}

	mark := record[:4]
	if _, err := io.ReadFull(c.conn, mark); err != nil {
		return nil, err
	}
	reply := make([]byte, binary.BigEndian.Uint32(mark)&^lastFragment)
	if _, err := io.ReadFull(c.conn, reply); err != nil {
		return nil, err
	}

	_, results, err := rpc.ParseReply(reply)
	return results, err
}

// callOnFile4 sends an NFSv4.0 COMPOUND of PUTFH and one more operation.
func (c *aclClient) callOnFile4(user *rpc.Auth, fh []byte, op int, args ...any) (uint32, *xdr.Decoder) {
	const tag, minorVersion, opCount = "", 0, 2
	return c.call(user, rpc.ProgNFS, 4, rawCompound, tag, minorVersion, opCount, rawOpPutFH, fh, op, args)
}

// chmod sends a SETATTR of only the mode, and returns its status.
func (c *aclClient) chmod(user *rpc.Auth, fh []byte, mode int) uint32 {
	status, _ := c.call(user, rpc.ProgNFS, 3, rawSetattr, fh, 1, mode, 0, 0, 0, 0, 0, 0)
	return status
}

func (c *aclClient) note(format string, args ...any) {
	c.log = append(c.log, fmt.Sprintf(format, args...))
}

// id returns one of few IDs, so that they often match.
func (c *aclClient) id() int { return 4000 + c.rnd.IntN(5) }

// user returns a random user with at most one supplementary group.
func (c *aclClient) user() *rpc.Auth {
	if c.rnd.IntN(12) == 0 {
		return superuser
	}

	uid := uint32(c.id())
	gid := uint32(c.id())
	groups := []uint32{uint32(c.id())}
	return &rpc.Auth{Flavor: rpc.AuthSys, UID: uid, GID: gid, Groups: groups[:c.rnd.IntN(2)]}
}

// create makes a file or a directory. attrs are the mode, owner and group of a sattr3.
func (c *aclClient) create(user *rpc.Auth, parent []byte, name string, dir bool, attrs ...any) []byte {
	const guarded = 1
	proc := uint32(rawCreate)
	how := []any{guarded}
	if dir {
		proc = rawMkdir
		how = nil
	}

	status, reply := c.call(user, rpc.ProgNFS, 3, proc, parent, name, how, attrs, 0, 0, 0)
	c.note("%+v creates %s (directory: %v) with %o: %d", *user, name, dir, attrs, status)
	if status != 0 || !reply.Bool() {
		return nil
	}
	return reply.Opaque(64)
}

// posixACL returns a random ACL in the format of SETACL.
func (c *aclClient) posixACL(flag int) []any {
	const owner, namedUser, group, namedGroup, mask, others = 1, 2, 4, 8, 16, 32

	var entries []any
	for _, tag := range []int{owner, namedUser, group, namedGroup, mask, others} {
		for id := 4000; id < 4005; id++ {
			// A tag without a name occurs exactly once.
			include := id == 4000
			if tag == namedUser || tag == namedGroup {
				include = c.rnd.IntN(3) == 0
			}
			if include {
				entries = append(entries, []any{tag | flag, id, c.rnd.IntN(8)})
			}
		}
	}
	return []any{len(entries), len(entries), entries}
}

// nfs4ACL returns random ACEs. It avoids those that the kernel's server translates differently: the
// flags f, d or i alone, an empty mask, and the entries that a default ACL copies or keeps.
func (c *aclClient) nfs4ACL(dir bool) (aces []any) {
	const (
		allow, deny = 0, 1

		inherit     = 0x3 // by files and by directories
		inheritOnly = 0x8
		isGroup     = 0x40

		read           = 0x1
		write          = 0x2
		appendData     = 0x4
		execute        = 0x20
		deleteChild    = 0x40
		readAttributes = 0x80
		allWrites      = write | appendData | deleteChild
		metadata       = 0x160180 // read and write the attributes and the ACL, and synchronize
	)

	flags := []int{0}
	if dir && c.rnd.IntN(2) == 0 {
		flags = []int{0, inherit, inherit | inheritOnly}
	}
	pick := func(from ...int) int { return from[c.rnd.IntN(len(from))] }

	// An unused group keeps the masks from becoming empty.
	aces = append(aces, []any{allow, isGroup, read, "4999"})
	if len(flags) > 1 {
		aces = append(aces, []any{allow, isGroup | inherit | inheritOnly, read | allWrites | execute, "4999"})
	}

	for range c.rnd.IntN(9) {
		names := []string{"OWNER@", "GROUP@", "EVERYONE@", fmt.Sprint(c.id()), fmt.Sprint(c.id())}
		name := names[c.rnd.IntN(len(names))]
		flag := pick(flags...)
		if numeric := name[0] == '4'; numeric {
			flag |= pick(0, isGroup)
		}

		kind := pick(allow, allow, deny)
		mask := pick(0, read)
		mask |= pick(0, 0, write, write|appendData, allWrites, allWrites)
		mask |= pick(0, execute)
		mask |= pick(0, metadata)
		aces = append(aces, []any{kind, flag, mask, name})
	}

	for _, name := range []string{"OWNER@", "GROUP@", "EVERYONE@"} {
		aces = append(aces, []any{allow, flags[len(flags)/2], readAttributes, name})
	}
	return aces
}

// inspect notes a file's mode, owners and ACLs, and what some users may do with it.
func (c *aclClient) inspect(fh []byte, dir bool) {
	const bothACLsWithCounts, aclAndACLSupport, allAccess = 15, 3 << 12, 63

	status, reply := c.call(c.user(), rpc.ProgNFSACL, 3, rawGetACL, fh, bothACLsWithCounts)
	reply.Fixed(8) // attributes_follow and the type
	mode := reply.Uint32() & 0o7777
	reply.Uint32() // the link count
	uid := reply.Uint32()
	gid := reply.Uint32()
	reply.Fixed(64) // the other attributes
	c.note("GETACL: %d, mode %o, %d:%d, %x", status, mode, uid, gid, reply.Rest())

	status, reply = c.callOnFile4(c.user(), fh, rawOpGetattr, 1, aclAndACLSupport)
	c.note("GETATTR: %d, %x", status, reply.Rest())

	for range 4 {
		user := c.user()
		access, reply := c.call(user, rpc.ProgNFS, 3, rawAccess, fh, allAccess)
		reply.Fixed(88) // the attributes

		var reads, writes uint32
		if dir {
			reads, _ = c.call(user, rpc.ProgNFS, 3, rawReaddir, fh, 0, 0, 0, 0, 4096)
			writes, _ = c.call(user, rpc.ProgNFS, 3, rawLookup, fh, "missing")
		} else {
			reads, _ = c.call(user, rpc.ProgNFS, 3, rawRead, fh, 0, 0, 1)
			writes, _ = c.call(user, rpc.ProgNFS, 3, rawWrite, fh, 0, 0, 1, 0, "x")
		}
		c.note("%+v: ACCESS %d, %x; READ or READDIR %d; WRITE or LOOKUP %d",
			*user, access, reply.Uint32(), reads, writes)
		c.decisions += 3
	}
}

// try puts one file through random changes, and returns all that it has observed.
func (c *aclClient) try(seed uint64) []string {
	c.rnd = rand.New(rand.NewPCG(seed, 0))
	c.log = nil

	dir := c.rnd.IntN(2) == 0
	owner := c.user()
	fh := c.create(superuser, c.root, fmt.Sprint(seed), dir, 1, c.rnd.IntN(0o1000), 1, int(owner.UID), 1, c.id())
	if fh == nil {
		c.err = fmt.Errorf("cannot create file %d: %v", seed, c.err)
		return c.log
	}

	// A file would lose the setgid bit when it is written, on conditions that vary among kernels.
	if dir {
		mode := c.rnd.IntN(0o1000)
		setgid := 0o2000 * c.rnd.IntN(2)
		c.chmod(superuser, fh, mode|setgid)
	}

	users := []*rpc.Auth{owner, owner, owner, owner, superuser, c.user()}
	c.setRandomACL(users[c.rnd.IntN(len(users))], fh, dir)

	mode := c.rnd.IntN(0o1000)
	if c.rnd.IntN(3) == 0 {
		status := c.chmod(owner, fh, mode)
		c.note("chmod %o: %d", mode, status)
	}

	c.inspect(fh, dir)
	if !dir {
		return c.log
	}

	// New children show what the directory passes on.
	for i := range 3 {
		c.decisions++
		childIsDir := i == 1
		child := c.create(c.user(), fh, fmt.Sprint(i), childIsDir, 1, c.rnd.IntN(0o1000), 0, 0)
		if child != nil {
			c.inspect(child, childIsDir)
		}
	}
	return c.log
}

// setRandomACL tries to give a file an NFSv4 ACL or POSIX ACLs, and notes the outcome.
func (c *aclClient) setRandomACL(user *rpc.Auth, fh []byte, dir bool) {
	if c.rnd.IntN(3) == 0 {
		const aclAttribute = 1 << 12
		anonymousStateID := []any{0, 0, 0, 0}
		aces := c.nfs4ACL(dir)
		value := encodeAll(new(xdr.Encoder), []any{len(aces), aces})
		status, _ := c.callOnFile4(user, fh, rawOpSetattr, anonymousStateID, 1, aclAttribute, value)
		c.note("%+v sets %v: %d", *user, aces, status)
		return
	}

	const bothACLs, defaultEntry = 5, 0x1000
	acls := []any{bothACLs, c.posixACL(0), 0, 0}
	if dir && c.rnd.IntN(4) > 0 {
		acls = []any{bothACLs, c.posixACL(0), c.posixACL(defaultEntry)}
	}
	status, _ := c.call(user, rpc.ProgNFSACL, 3, rawSetACL, fh, acls)
	c.note("%+v sets %v: %d", *user, acls, status)
}
