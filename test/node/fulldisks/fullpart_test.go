//go:build integration

package fulldisks

import (
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"golang.org/x/sys/unix"

	"holdfast/internal/cluster"
	"holdfast/internal/wire/nfsclient"
	"holdfast/internal/wire/nfsstatus"
	"holdfast/internal/wire/xdr"
	"holdfast/test/nodetest"
	"holdfast/test/seed"
)

// smallerPart returns the directory of the file system that the tests of full disks fill.
func smallerPart(t testing.TB, n *nodetest.Node) string {
	t.Helper()
	if n.Fast == "" {
		return n.Dir
	}

	var data, fast unix.Statfs_t
	if err := errors.Join(unix.Statfs(n.Dir, &data), unix.Statfs(n.Fast, &fast)); err != nil {
		t.Fatal(err)
	}
	if fast.Blocks*uint64(fast.Frsize) < data.Blocks*uint64(data.Frsize) {
		return n.Fast
	}
	return n.Dir
}

// withFastPart gives the nodes a fast part. The part that is to fill up gets the size in options.
func withFastPart(options nodetest.Options, fastFills bool) nodetest.Options {
	options.Fast = true
	options.FastTmpfs = "size=1500m"
	if fastFills {
		options.Tmpfs, options.FastTmpfs = options.FastTmpfs, options.Tmpfs
	}
	return options
}

// TestFullFastPart has a small fast part on one follower only. It must not limit the file data
// until it is full.
func TestFullFastPart(t *testing.T) {
	nodetest.Run(t, func(t *testing.T) {
		options := withFastPart(nodetest.Options{Tmpfs: "size=100m"}, true /* fastFills */)
		options.Prepare = func(n *nodetest.Node) {
			if n.Name != "c" {
				n.Fast = ""
				n.Configure()
			}
		}
		c := nodetest.NewWithVolume(t, options)
		client := c.Mount("4.1", "/data").(*nfsclient.V4)
		noise := seed.Bytes(t, 1<<20)
		c.MustWrite(client, "f", noise)
		c.MustWrite(client, "image", noise)

		image, _, err := client.Lookup(c.Context(), client.Root(), "image")
		c.Must(err)
		c.Must(client.Do(c.Context(), image, image, opAllocate, func(e *xdr.Encoder) {
			e.Raw(make([]byte, 16+8)) // the anonymous stateid, and the offset
			e.Uint64(110 << 20)
		}))

		fast := c.Nodes[2].Fast
		c.Must(os.WriteFile(filepath.Join(fast, "stolen-1"), make([]byte, 40<<20), 0o600))
		status := awaitOnly(c, "volume-full")
		if text := status.Alerts[0].Text; !strings.Contains(text, "the fast part of node c is full") {
			t.Errorf("the alert is %q, want it to name the fast part of node c", text)
		}
		if got := status.Volumes[0].Space.TotalBytes; got != 1500<<20 {
			t.Errorf("the volume's disk has %d MiB, want the 1500 of the large disk", got>>20)
		}

		if err := c.Write(client, "new", noise); !errors.Is(err, nfsstatus.ErrNoSpace) {
			t.Errorf("a new file: got %v, want ErrNoSpace", err)
		}
		c.MustRead(client, "f", noise)
		c.MustWrite(client, "f", noise[1:])
		c.Must(client.Remove(c.Context(), client.Root(), "image"))

		give(t, fast)
		awaitRoom(c, client, "new", 1<<20)
		c.ExpectEqualReplicas()
	})
}

// TestLeaveFullFastPart moves the only copy off a fast part that has no byte free.
func TestLeaveFullFastPart(t *testing.T) {
	for _, hasBallast := range []bool{true, false} {
		nodetest.Run(t, func(t *testing.T) {
			options := nodetest.Options{Roles: []cluster.Role{cluster.RoleData}, Tmpfs: "size=200m"}
			c := nodetest.NewWithVolume(t, withFastPart(options, true /* fastFills */))
			only := c.Nodes[0]
			nodetest.AwaitFastPart(t, only)
			noise := seed.Bytes(t, 100<<10)
			c.MustWrite(c.Mount("4.1", "/data"), "f", noise)

			c.MustStop(only)
			if !hasBallast {
				c.Must(os.RemoveAll(filepath.Join(only.Fast, "ballast")))
			}
			takeAll(c, "stolen-1")
			only.Fast = ""
			only.Configure()
			c.Start(only)

			nodetest.AwaitFastPart(t, only)
			client := c.Mount("4.1", "/data")
			c.MustRead(client, "f", noise)
			awaitRoom(c, client, "new", 1<<20)
		})
	}
}

// hoard creates directories with about the given bytes of extended attributes, which take space
// only in the metadata. It stops early without an error if the volume is full.
func (g *glutton) hoard(bytes int) error {
	const perDir = 15
	for range bytes / (perDir * xattrBytes) {
		dir, err := g.client.Mkdir(g.c.Context(), g.dir, g.newName(), 0o755)
		for i := 0; err == nil && i < perDir; i++ {
			err = g.setXattr(dir, fmt.Sprint(i))
		}

		if errors.Is(err, nfsstatus.ErrNoSpace) {
			break
		}
		if err != nil {
			return err
		}
	}
	return nil
}
