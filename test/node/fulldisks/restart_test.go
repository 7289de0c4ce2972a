//go:build integration

package fulldisks

import (
	"bytes"
	"context"
	"fmt"
	"os"
	"path/filepath"
	"sync"
	"testing"
	"time"

	"holdfast/internal/cluster"
	"holdfast/internal/wire/nfsclient"
	"holdfast/test/nodetest"
	"holdfast/test/seed"
)

// TestCrashOnFullDisk kills a node while writes are waiting for space. Another program has taken
// the rest of the disk, including the space for the node's start.
func TestCrashOnFullDisk(t *testing.T) {
	single := nodetest.Options{Roles: []cluster.Role{cluster.RoleData}, Tmpfs: "size=250m"}
	for name, options := range map[string]nodetest.Options{
		"one disk":  single,
		"fast part": withFastPart(single, false /* fastFills */),
	} {
		t.Run(name, func(t *testing.T) {
			nodetest.Run(t, func(t *testing.T) { testCrashOnFullDisk(t, options) })
		})
	}
}

func testCrashOnFullDisk(t *testing.T, options nodetest.Options) {
	c := nodetest.NewWithVolume(t, options)
	only := c.Nodes[0]
	second := c.SpecAt("w", c.Network+".101:2049")
	c.MustDo(cluster.Command{AddVolume: &cluster.AddVolume{Spec: second}})
	mountIdle := func() nfsclient.Client {
		cfg := nfsclient.Config{Address: second.Listen, Export: "/data", Version: "3", IOBytes: 64 << 10}
		client, err := c.TryMount(c.Context(), cfg)
		c.Must(err)
		return client
	}

	noise := seed.Bytes(t, 512<<10)
	client := c.Mount("3", "/data")
	c.MustWrite(client, "old", noise)
	c.MustWrite(mountIdle(), "idle", noise)
	var files []nfsclient.File
	for i := range 96 {
		create := nfsclient.OpenOptions{Create: nfsclient.Unchecked}
		file, err := client.Open(c.Context(), client.Root(), fmt.Sprint(i), create)
		c.Must(err)
		files = append(files, file)
	}
	awaitBallast(c)

	for _, part := range []string{"start", "0", "1", "2", "3", "4", "5", "6", "7"} {
		if part != "start" || only.Fast != "" {
			c.Must(os.RemoveAll(filepath.Join(only.Dir, "ballast", part)))
		}
	}
	takeAll(c, "stolen-1")

	ctx, cancel := context.WithTimeout(c.Context(), 3*time.Second)
	defer cancel()
	acknowledged := make([]bool, len(files))
	var writers sync.WaitGroup
	for i, file := range files {
		writers.Go(func() { acknowledged[i] = file.Write(ctx, noise, 0) == nil })
	}
	writers.Wait()
	takeAll(c, "stolen-2")

	c.Kill(only)
	c.Start(only)
	client = c.Mount("3", "/data")
	expectWritten := func() {
		t.Helper()
		// A write takes several requests. Those that were only logged take effect too, and are the
		// ones that are served from the log.
		served := 0
		for i := range files {
			file, err := client.Open(c.Context(), client.Root(), fmt.Sprint(i), nfsclient.OpenOptions{Read: true})
			c.Must(err)
			got := make([]byte, len(noise)+1)
			n, _, err := file.Read(c.Context(), got, 0)
			c.Must(err)

			incomplete := acknowledged[i] && n != len(noise)
			if incomplete || !bytes.HasPrefix(noise, got[:n]) {
				t.Errorf("file %d (acknowledged: %t) has %d bytes that are not what was written", i, acknowledged[i], n)
			}
			served += n
		}
		if served == 0 {
			t.Error("no write has reached the log, want some")
		}
	}
	c.MustRead(mountIdle(), "idle", noise)
	c.MustRead(client, "old", noise)
	expectWritten()
	c.Must(client.Remove(c.Context(), client.Root(), "old"))

	give(t, only.Dir)
	awaitRoom(c, client, "new", 1<<20)
	c.MustStop(only)
	c.Start(only)
	expectWritten()
}
