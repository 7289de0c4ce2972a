package alerts

import (
	"fmt"
	"os"
	"regexp"
	"slices"
	"strings"
	"testing"
	"time"

	"holdfast/client/api"
	"holdfast/internal/cluster/config"
	"holdfast/internal/wire/nfsclient"
	"holdfast/internal/wire/rpc"
	"holdfast/test/nodetest"
)

// TestActivity asks a follower for the sources of the load and for the history.
func TestActivity(t *testing.T) {
	nodetest.Run(t, func(t *testing.T) {
		c := nodetest.NewWithVolume(t, nodetest.Options{})
		ctx := c.Context()
		content := []byte(nodetest.RandomText(t, 8<<10))

		for i, version := range []string{"3", "4.1"} {
			from := c.NewMachine(50 + i)
			uid := uint32(1000 + i)
			auth := &rpc.Auth{Flavor: rpc.AuthSys, UID: uid}
			mount := nfsclient.Config{Export: "/data", Version: version, Auth: auth}
			client, err := c.TryMount(from.Context(ctx), mount)
			if err != nil {
				t.Fatal(err)
			}

			// Each client moves more bytes than the one before, and so comes first in every list.
			content = slices.Repeat(content, 4)
			want := []string{from.Addr().String(), fmt.Sprint("uid ", uid), "/data", "/data/v" + version}

			var top api.Top
			nodetest.Await(t, func() bool {
				time.Sleep(100 * time.Millisecond)
				c.MustWrite(client, "v"+version, content)
				c.MustRead(client, "v"+version, content)

				byBytes := api.TopOptions{Volume: "v", Sort: api.SortBytes}
				top, err = c.Other(c.Leader()).API().Top(ctx, byBytes)
				c.Must(err)

				for list, rows := range [][]api.TopRow{top.Clients, top.Users, top.Exports, top.Files} {
					if len(rows) == 0 || rows[0].Name != want[list] {
						return false
					}
					if rows[0].ReadBytes != rows[0].WrittenBytes || rows[0].Latency <= 0 {
						return false
					}
				}
				return top.Files[0].ReadBytes > 0
			}, func() string { return fmt.Sprintf("want %q first: %+v", want, top) })

			if err := client.Close(ctx); err != nil {
				t.Fatal(err)
			}
		}

		leader := c.Leader()
		asked := c.Other(leader)
		client := c.Mount("3", "/data")
		written := func() bool {
			history, err := asked.API().History(ctx, "v")
			return err == nil && slices.ContainsFunc(history.Points, func(p api.HistoryPoint) bool {
				return p.WrittenBytes > 0 && time.Since(p.Time).Abs() < time.Minute
			})
		}

		nodetest.Await(t, func() bool {
			c.MustWrite(client, "small", content[:10])
			time.Sleep(200 * time.Millisecond)
			return written()
		}, func() string { return "the follower has no history" })

		c.MustStop(leader)
		top, err := asked.API().Top(ctx, api.TopOptions{})
		if err != nil || !slices.Contains(top.Missing, leader.Name) {
			t.Errorf("Top without the leader: got %+v, %v, want node %s missing", top, err, leader.Name)
		}
	})
}

// TestSlowRequests holds up a read and a write on the disk, and checks what the log blames.
func TestSlowRequests(t *testing.T) {
	nodetest.Run(t, func(t *testing.T) {
		c, hanging := nodetest.NewClusterOnHangingDisks(t, nodetest.OneDataNode)

		ctx := c.Context()
		client := c.Mount("3", "/data")
		server := c.Nodes[0]
		content := []byte(nodetest.RandomText(t, 32<<10))
		c.MustWrite(client, "a\nb", content)
		file, err := client.Open(ctx, client.Root(), "a\nb", nfsclient.OpenOptions{})
		if err != nil {
			t.Fatal(err)
		}

		for _, tt := range []struct {
			operation, cause, file string
			send                   func() error
		}{
			{"READ", "disk read", `"/data/a\\nb"`, func() error {
				_, _, err := file.Read(ctx, content, 0)
				return err
			}},
			{"WRITE", "apply", `"/data/a\\nb"`, func() error { return file.Write(ctx, content, 0) }},
			{"WRITE", "apply", `"inode \d+"`, func() error { return file.Write(ctx, content, 0) }},
		} {
			if strings.Contains(tt.file, "inode") {
				c.ChangeVolume(func(v *config.VolumeSpec) { v.Encryption = config.EncryptionRequired })
			}

			line := regexp.MustCompile(`a request was slow.* waited="` + tt.cause + ` [^"]*"` +
				` client=10[.0-9]+ user="uid 0" operation=` + tt.operation + ` file=` + tt.file)
			release := hanging.Hang(server, tt.operation == "READ", tt.operation == "WRITE")
			time.AfterFunc(1100*time.Millisecond, release)
			if err := tt.send(); err != nil {
				t.Fatal(err)
			}

			time.Sleep(100 * time.Millisecond)
			if log, err := os.ReadFile(server.Log); err != nil || !line.Match(log) {
				t.Errorf("the log has no line like %v: %v", line, err)
			}
		}
	})
}
