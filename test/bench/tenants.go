package bench

import (
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"os"
	"path/filepath"
	"strings"
	"time"

	"golang.org/x/sync/errgroup"

	"holdfast/client/api"
	"holdfast/test/lab/slow"
	"holdfast/test/lab/work"
)

// throttled has disks so slow that they, and not this machine's CPUs, limit nine nodes.
var throttled = profile{name: "throttled", disk: slow.Speed{Flush: 10 * time.Millisecond, BytesPerSecond: 5e6}, between: time.Millisecond, toClient: time.Millisecond}

// cloud has the delays of a cloud as they are, because a limit is a rate in real time.
var cloud = profile{name: "cloud", disk: slow.Speed{Flush: 2 * time.Millisecond, BytesPerSecond: 125e6}, between: time.Millisecond, toClient: time.Millisecond / 5}

// withoutInputs calls f in a lab for workloads that need no input files.
func withoutInputs(ctx context.Context, o Options, p profile, s server, f func(t *turn) error) (err error) {
	inputs, err := os.MkdirTemp("/var/tmp", "holdfast-bench-")
	if err != nil {
		return err
	}
	defer func() { err = errors.Join(err, os.RemoveAll(inputs)) }()
	if err := writeInputs(ctx, filepath.Join(inputs, p.name), nil); err != nil {
		return err
	}
	s.binary = o.Holdfast
	t := &turn{Options: o, profile: p, server: s, inputs: inputs}
	return t.inLab(ctx, func(Delays) error { return f(t) })
}

// addVolumes creates the volumes 2 to $n, and refers to volume i at /data/i.
const addVolumes = `for i in $(seq 2 $n); do
	holdfast volume create v$i --address 10.94.0.$((100 + i))/24 --device eth0 --reserve 64MiB --export /data --mode 0777 --client 10.94.0.0/24:rw
	holdfast export add main /data/$i --client 10.94.0.0/24 --refer v$i:/data
done`

// Scaling prints the total rate at which one Linux client, with one mount, writes and reads files
// in several volumes at once. The volumes have three copies, which the cluster places by itself.
func Scaling(ctx context.Context, o Options, out io.Writer) error {
	table := "| nodes | volumes | nodes that lead them | write, MB/s | read from disk, MB/s | this machine's CPUs |\n" + strings.Repeat("| --- ", 6) + "|\n"
	for _, nodes := range []int{3, 6, 9} {
		s := servers[0]
		s.machines = nodes
		err := withoutInputs(ctx, o, throttled, s, func(t *turn) error {
			if _, err := t.holdfast(ctx, t.machines[0], fmt.Sprintf("n=%d\n%s", nodes, addVolumes)); err != nil {
				return err
			}
			for _, volumes := range []int{nodes / 3, nodes} {
				write, read, err := t.spread(ctx, volumes)
				if err != nil {
					return err
				}
				status, err := t.holdfast(ctx, t.machines[0], "holdfast volume list -o json")
				var all []api.Volume
				err = cmp.Or(err, json.Unmarshal([]byte(status), &all))
				if err != nil {
					return err
				}
				leaders := map[string]bool{}
				for _, v := range all[:volumes] {
					leaders[v.Status.Leader] = true
				}
				table += fmt.Sprintf("| %d | %d | %d | %s | %s | %.0f %% |\n", nodes, volumes, len(leaders), number(write.rate()), number(read.rate()), 100*max(write.CPUBusy, read.CPUBusy))
			}
			return nil
		})
		if err != nil {
			return err
		}
	}
	_, err := fmt.Fprintf(out, "Each node has one disk of %.0f MB/s.\n\n%s", float64(throttled.disk.BytesPerSecond)/1e6, table)
	return err
}

// spread writes a file in each of the first volumes, and then reads them all.
func (t *turn) spread(ctx context.Context, volumes int) (write, read Measurement, err error) {
	mib := 16 * len(t.machines) / volumes
	args := work.StreamArgs{Kind: work.StreamLarge}
	for i := range volumes {
		args.Dirs = append(args.Dirs, onHost(filepath.Join("/mnt/1", strings.TrimPrefix(fmt.Sprint(i+1), "1"), fmt.Sprint("of", volumes)))...)
		args.Counts = append(args.Counts, mib)
	}
	run := func(task string, m *Measurement) error {
		return t.mounted(ctx, 1, func() (err error) {
			if _, err := t.client.Shell(ctx, "mkdir -p "+strings.ReplaceAll(strings.Join(args.Dirs, " "), work.HostDir, "")); err != nil {
				return err
			}
			*m, err = t.count(ctx, func() (outcome, error) {
				return outcome{ops: float64(volumes*mib<<20) / 1e6}, t.client.Guest().Run(ctx, task, args, nil)
			})
			return err
		})
	}
	if err := run("stream", &write); err != nil {
		return write, read, err
	}
	for _, m := range t.machines {
		if _, err := m.Shell(ctx, "sync -f /mnt/data; find /mnt/data -type f -size +64k -exec dd if={} iflag=nocache count=0 status=none ';' || true"); err != nil {
			return write, read, err
		}
	}
	return write, read, run("check-stream", &read)
}

// Neighbor prints the latency of small synchronous writes to one export, while another is being
// written as fast as the client can.
func Neighbor(ctx context.Context, o Options, out io.Writer) error {
	table := "| the neighbor | p99, ms | to quiet | writes per second | the neighbor's MiB/s |\n" + strings.Repeat("| --- ", 5) + "|\n"
	var quiet time.Duration
	err := withoutInputs(ctx, o, cloud, servers[0], func(t *turn) error {
		for i, c := range []struct {
			name, limit, mount string
			mib                int
		}{
			{"is quiet", "none", "", 0},
			{"has no limit", "none", "/mnt/2", 1200},
			{"is limited to 20 MiB/s", "bytes=20MiB", "/mnt/2", 290},
			{"is limited to 5 MiB/s", "bytes=5MiB", "/mnt/2", 72},
			{"is limited to 5 MiB/s, on the same client and connection", "bytes=5MiB", "/mnt/1", 72},
		} {
			dir := fmt.Sprint("noisy", i)
			if _, err := t.holdfast(ctx, t.machines[0], fmt.Sprintf("holdfast export add main /data/%s --mode 0777 --client 10.94.0.0/24:rw --limit %s", dir, c.limit)); err != nil {
				return err
			}
			const measured = 10 * time.Second
			var small work.StreamResult
			var took time.Duration
			err := t.mounted(ctx, 2, func() error {
				var both errgroup.Group
				if began := time.Now(); c.mib > 0 {
					both.Go(func() error { // another process, because Linux shares its slots among processes
						_, err := t.client.Shell(ctx, fmt.Sprintf("dd if=/dev/zero of=%s/%s/big bs=1M count=%d conv=fsync", c.mount, dir, c.mib))
						took = time.Since(began)
						return err
					})
					time.Sleep(3 * time.Second) // the burst is over by then
				}
				return errors.Join(t.client.Guest().Run(ctx, "stream", work.StreamArgs{Kind: work.StreamSync, Dirs: onHost("/mnt/1"), Duration: measured}, &small), both.Wait())
			})
			if err != nil {
				return err
			}
			if i == 0 {
				quiet, took = small.P99, measured
			}
			table += fmt.Sprintf("| %s | %s | %.2f | %s | %s |\n", c.name, number(small.P99.Seconds()*1e3), float64(small.P99)/float64(quiet),
				number(float64(small.Counts[0])/measured.Seconds()), number(float64(c.mib)/took.Seconds()))
		}
		return nil
	})
	if err == nil {
		_, err = io.WriteString(out, table)
	}
	return err
}
