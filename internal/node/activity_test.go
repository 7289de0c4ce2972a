package node

import (
	"fmt"
	"net/netip"
	"os"
	"regexp"
	"slices"
	"testing"
	"time"

	"holdfast/internal/admin/api"
	"holdfast/internal/cluster"
	"holdfast/internal/storage/store"
	"holdfast/internal/wire/nfsclient"
	"holdfast/internal/wire/rpc"
)

// TestActivity asks a follower for the sources of the load, and for the history after the leader
// has stopped.
func TestActivity(t *testing.T) {
	long(t)
	checkGoroutines(t)
	c := newCluster(t, clusterOptions{}).startAll()
	ctx := c.context()
	content := []byte(text(8 << 10))
	for i, version := range []string{"3", "4.1"} {
		from, uid := netip.MustParseAddr(fmt.Sprint(c.network, ".", 50+i)), uint32(1000+i)
		cl, err := nfsclient.Mount(ctx, nfsclient.Config{Address: c.addr, From: from, Export: "/data", Version: version, Auth: &rpc.Auth{Flavor: rpc.AuthSys, UID: uid}})
		if err != nil {
			t.Fatal(err)
		}
		// Each client moves more bytes than the one before, and so comes first in every list.
		content = slices.Repeat(content, 4)
		want := []string{from.String(), fmt.Sprint("uid ", uid), "/data", "/data/v" + version}
		var top api.Top
		await(t, testTimeout, func() bool {
			c.mustWrite(cl, "v"+version, content)
			c.mustRead(cl, "v"+version, content)
			if top, err = c.other(c.leader()).api().Top(ctx, api.TopOptions{Volume: "v", Sort: api.SortBytes}); err != nil {
				t.Fatal(err)
			}
			for list, rows := range [][]api.TopRow{top.Clients, top.Users, top.Exports, top.Files} {
				if len(rows) == 0 || rows[0].Name != want[list] || rows[0].ReadBytes != rows[0].WrittenBytes || rows[0].Latency <= 0 {
					return false
				}
			}
			return top.Files[0].ReadBytes > 0
		}, func() string { return fmt.Sprintf("want %q first: %+v", want, top) })
		if err := cl.Close(ctx); err != nil {
			t.Fatal(err)
		}
	}

	leader := c.leader()
	asked, cl := c.other(leader), c.mount("3", "/data")
	written := func() bool {
		h, err := asked.api().History(ctx, "v")
		return err == nil && slices.ContainsFunc(h.Points, func(p api.HistoryPoint) bool { return p.WrittenBytes > 0 && time.Since(p.Time).Abs() < time.Minute })
	}
	await(t, testTimeout, func() bool {
		c.mustWrite(cl, "small", content[:10])
		time.Sleep(200 * time.Millisecond)
		return written()
	}, func() string { return "the follower has no history" })
	c.mustStop(leader)
	if top, err := asked.api().Top(ctx, api.TopOptions{}); err != nil || !slices.Contains(top.Missing, leader.name) || !written() {
		t.Errorf("without the leader: history %v, %+v, %v", written(), top, err)
	}
}

// TestSlowRequests holds up a read and a write on the disk, and checks what the log blames.
func TestSlowRequests(t *testing.T) {
	long(t)
	checkGoroutines(t)
	d := &disks{hung: map[string]hang{}}
	tuned := testTuning
	tuned.store = func(dir string, st store.Store) store.Store { return diskStore{st, d, dir} }
	c := newCluster(t, clusterOptions{tuning: tuned, roles: []cluster.Role{cluster.RoleData}}).startAll()
	ctx, cl, n := c.context(), c.mount("3", "/data"), c.nodes[0]
	content := []byte(text(32 << 10))
	c.mustWrite(cl, "a\nb", content)
	f, err := cl.Open(ctx, cl.Root(), "a\nb", nfsclient.OpenOptions{})
	if err != nil {
		t.Fatal(err)
	}
	for _, tt := range []struct {
		operation, cause string
		send             func() error
	}{
		{"READ", "disk read", func() error { _, _, err := f.Read(ctx, content, 0); return err }},
		{"WRITE", "apply", func() error { return f.Write(ctx, content, 0, nfsclient.FileSync) }},
	} {
		line := regexp.MustCompile(`a request was slow.* waited="` + tt.cause + ` [^"]*" client=127[.0-9]+ user="uid 0" operation=` + tt.operation + ` file="/data/a\\nb"`)
		// On a busy machine, the request may arrive too late to be slow.
		await(t, testTimeout, func() bool {
			time.AfterFunc(1100*time.Millisecond, d.hang(n, tt.operation == "READ", tt.operation == "WRITE"))
			if err := tt.send(); err != nil {
				t.Fatal(err)
			}
			time.Sleep(100 * time.Millisecond)
			log, err := os.ReadFile(n.log)
			return err == nil && line.Match(log)
		}, func() string { return fmt.Sprintf("the log has no line like %v", line) })
	}
}
