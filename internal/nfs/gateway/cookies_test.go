package gateway

import (
	"encoding/binary"
	"slices"
	"testing"

	"holdfast/internal/volume/schema"
	"holdfast/internal/wire/nfsstatus"
	"holdfast/internal/wire/predecessor"
)

// Linux may present an old cookie with any verifier, and hides NFS4ERR_BAD_COOKIE from programs.
func TestOldCookiesFailTheListing(t *testing.T) {
	c := newSwitch(t, predecessor.State{}).connect(holder, 1).finish()
	ours := c.ok(c.on(oldRoot, op4Readdir, zero, zero, 4096, 4096, bitmap(20))).Uint64()

	check := func() {
		for _, cookie := range []uint64{12, 4096, 0x3a51c07e9b2d4411, 0x3a51c07e9b2d4400, 1<<63 | 5} {
			for _, verifier := range []uint64{0, 77, ours} {
				c.want(nfsstatus.ErrIO)(c.call3(proc3Readdir, oldRoot, cookie, verifier, 4096))
				c.want(nfsstatus.ErrIO)(c.call3(proc3ReaddirPlus, oldRoot, cookie, verifier, 4096, 4096))
				c.want(nfsstatus.ErrIO)(c.on(oldRoot, op4Readdir, cookie, verifier, 4096, 4096, bitmap(20)))
				c.want(nfsstatus.ErrIO)(c.on("pseudo", op4Readdir, cookie, verifier, 4096, 4096, bitmap(20)))
			}
		}
	}
	check()
	c.ok(c.call3(proc3Remove, oldRoot, "free"))
	check()
}

// nextName returns the entry of the old root after cookie, or "" at the end. Like Linux before
// 5.12 in a directory that changes, it presents no verifier.
func (c *formerClient) nextName(version int, cookie uint64, count int) (string, uint64) {
	if version == 3 {
		const attributes = 4 + 84
		d := c.ok(c.call3(proc3Readdir, oldRoot, max(cookie, 2), zero, attributes+count))
		d.Fixed(attributes + 8)
		if !d.Bool() {
			return "", 0
		}
		d.Uint64() // the file ID
		name := d.String(255)
		return name, d.Uint64()
	}

	d := c.ok(c.on(oldRoot, op4Readdir, cookie, zero, count, count, bitmap(20)))
	d.Uint64() // the verifier
	if !d.Bool() {
		return "", 0
	}
	cookie = d.Uint64()
	return d.String(255), cookie
}

// A listing that begins after the switch has each name once, even if it removes them as it goes.
func TestNewCookiesContinueTheListing(t *testing.T) {
	neighbors := []string{"ncd8fe", "n11c5b3"}
	cookieOf := func(name string) uint64 { return schema.CookieOfHash(schema.HashName(name)) }
	if cookieOf(neighbors[0])>>24 != cookieOf(neighbors[1])>>24 {
		t.Fatal("the neighbors' cookies differ above bit 24, want no room for a tag between them")
	}
	want := append([]string{"free", "inner", "locked"}, neighbors...)
	slices.Sort(want)

	const oneEntry, allEntries = 68, 4096
	for _, version := range []int{3, 4} {
		for _, count := range []int{oneEntry, allEntries} {
			c := newSwitch(t, predecessor.State{}).connect(holder, 1).finish()
			for _, name := range neighbors {
				c.ok(c.call3(proc3Link, "free", oldRoot, name))
			}

			var got []string
			name, cookie := c.nextName(version, 0, count)
			for name != "" && len(got) <= len(want) {
				got = append(got, name)
				if name != "inner" {
					c.ok(c.call3(proc3Remove, oldRoot, name))
				}
				name, cookie = c.nextName(version, cookie, count)
			}

			slices.Sort(got)
			if !slices.Equal(got, want) {
				t.Errorf("NFSv%d in replies of %d bytes lists %q, want %q", version, count, got, want)
			}
		}
	}
}

// An NFSv3 client must drop the old server's cookies from its cache.
func TestInheritedDirectoryLooksChanged(t *testing.T) {
	c := newSwitch(t, predecessor.State{}).connect(holder, 3)
	ctime := func(handle string) uint64 {
		d := c.ok(c.call3(proc3GetAttr, handle))
		d.Fixed(76)
		return d.Uint64()
	}

	// Both had the same ctime on the old server.
	file := ctime("free")
	dir := ctime("inner")
	if dir != file+1 {
		t.Errorf("the directory has the ctime %x, want the file's %x plus 1", dir, file)
	}
}

func TestHeldListings(t *testing.T) {
	c := newSwitch(t, predecessor.State{}).connect(holder, 1).finish()
	begin := func(dir string, want nfsstatus.Status) {
		t.Helper()
		c.want(want)(c.call3(proc3Readdir, dir, zero, zero, 4096))
		c.want(want)(c.call3(proc3ReaddirPlus, dir, zero, zero, 4096, 4096))
		c.want(want)(c.on(dir, op4Readdir, zero, zero, 4096, 4096, bitmap(20)))
	}
	// versions returns the ctime and the change attribute, by which clients notice a change.
	versions := func(handle string) [2]uint64 {
		v3 := c.ok(c.call3(proc3GetAttr, handle))
		v3.Fixed(76)
		v4 := c.ok(c.on(handle, op4GetAttr, bitmap(3)))
		rest := v4.Rest()
		return [2]uint64{v3.Uint64(), binary.BigEndian.Uint64(rest[len(rest)-8:])}
	}
	dir := versions(oldRoot)
	file := versions("free")
	_, cookie := c.nextName(4, 0, 64)

	c.g.cfg.Volume.HoldListings(true)
	begin(oldRoot, nfsstatus.ErrDelay)
	begin(string(c.fh), nfsstatus.OK) // a new mount does not go back to the old server
	for _, version := range []int{3, 4} {
		if name, _ := c.nextName(version, cookie, 4096); name == "" {
			t.Errorf("NFSv%d: the listing in progress has ended, want its second name", version)
		}
	}
	if held := versions(oldRoot); held[0] == dir[0] || held[1] == dir[1] {
		t.Errorf("the directory has the versions %x, want others than %x, so that clients drop it", held, dir)
	}
	if held := versions("free"); held != file {
		t.Errorf("the file has the versions %x, want %x as before", held, file)
	}

	// After a write, there is no undo to wait for.
	c.ok(c.call3(proc3Remove, oldRoot, "free"))
	begin(oldRoot, nfsstatus.OK)
}
