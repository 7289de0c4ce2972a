package bench

import (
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
var throttled = profile{
	name:     "throttled",
	disk:     slow.Speed{Flush: 10 * time.Millisecond, BytesPerSecond: 5e6},
	between:  time.Millisecond,
	toClient: time.Millisecond,
}

// cloud has the delays of a cloud as they are, because a limit is a rate in real time.
var cloud = profile{
	name:     "cloud",
	disk:     slow.Speed{Flush: 2 * time.Millisecond, BytesPerSecond: 125e6},
	between:  time.Millisecond,
	toClient: time.Millisecond / 5,
}

// withoutInputs calls run in a lab for workloads that need no input files.
func withoutInputs(
	ctx context.Context, options Options, profile profile, server server, run func(t *turn) error,
) (err error) {
	inputs, err := os.MkdirTemp("/var/tmp", "holdfast-bench-")
	if err != nil {
		return err
	}
	defer func() { err = errors.Join(err, os.RemoveAll(inputs)) }()
	if err := writeInputs(ctx, filepath.Join(inputs, profile.name), nil); err != nil {
		return err
	}

	server.binary = options.Holdfast
	t := &turn{Options: options, profile: profile, server: server, inputs: inputs}
	return t.inLab(ctx, func(Delays) error { return run(t) })
}

// addVolumes creates the volumes 2 to $n, and refers to volume i at /data/i.
const addVolumes = `for i in $(seq 2 $n); do
	holdfast volume create v$i --address 10.94.0.$((100 + i))/24 --device eth0 --reserve 64MiB ` +
	`--export /data --mode 0777 --client 10.94.0.0/24:rw
	holdfast export add main /data/$i --client 10.94.0.0/24 --refer v$i:/data
done`

// Scaling prints the total rate at which one Linux client, with one mount, writes and reads files
// in several volumes at once. The volumes have three copies, which the cluster places by itself.
func Scaling(ctx context.Context, options Options, out io.Writer) error {
	table := "| nodes | volumes | nodes that lead them | write, MB/s | read from disk, MB/s | this machine's CPUs |\n" +
		strings.Repeat("| --- ", 6) + "|\n"
	for _, nodes := range []int{3, 6, 9} {
		s := servers[0]
		s.machines = nodes
		err := withoutInputs(ctx, options, throttled, s, func(t *turn) error {
			if _, err := t.holdfast(ctx, t.machines[0], fmt.Sprintf("n=%d\n%s", nodes, addVolumes)); err != nil {
				return err
			}

			for _, volumes := range []int{nodes / 3, nodes} {
				write, read, err := t.spread(ctx, volumes)
				if err != nil {
					return err
				}
				leaders, err := t.countLeaders(ctx, volumes)
				if err != nil {
					return err
				}
				table += fmt.Sprintf("| %d | %d | %d | %s | %s | %.0f %% |\n",
					nodes, volumes, leaders, number(write.rate()), number(read.rate()),
					100*max(write.CPUBusy, read.CPUBusy))
			}
			return nil
		})
		if err != nil {
			return err
		}
	}

	_, err := fmt.Fprintf(out, "Each node has one disk of %.0f MB/s.\n\n%s",
		float64(throttled.disk.BytesPerSecond)/1e6, table)
	return err
}

// countLeaders returns how many different nodes lead the first volumes.
func (t *turn) countLeaders(ctx context.Context, volumes int) (int, error) {
	list, err := t.holdfast(ctx, t.machines[0], "holdfast volume list -o json")
	if err != nil {
		return 0, err
	}
	var all []api.Volume
	if err := json.Unmarshal([]byte(list), &all); err != nil {
		return 0, err
	}

	leaders := map[string]bool{}
	for _, volume := range all[:volumes] {
		leaders[volume.Status.Leader] = true
	}
	return len(leaders), nil
}

// spread writes a file in each of the first volumes, and then reads them all.
func (t *turn) spread(ctx context.Context, volumes int) (write, read Measurement, err error) {
	mib := 16 * len(t.machines) / volumes
	args := work.StreamArgs{Kind: work.StreamLarge}
	for i := range volumes {
		// Volume 1 is the mount itself, and the others are referrals below it.
		referral := strings.TrimPrefix(fmt.Sprint(i+1), "1")
		dir := filepath.Join("/mnt/1", referral, fmt.Sprint("of", volumes))
		args.Dirs = append(args.Dirs, onHost(dir)...)
		args.Counts = append(args.Counts, mib)
	}

	run := func(task string, m *Measurement) error {
		return t.mounted(ctx, 1, func() (err error) {
			dirs := strings.ReplaceAll(strings.Join(args.Dirs, " "), work.HostDir, "")
			if _, err := t.client.Shell(ctx, "mkdir -p "+dirs); err != nil {
				return err
			}
			*m, err = t.count(ctx, func() (outcome, error) {
				err := t.client.Guest().Run(ctx, task, args, nil)
				return outcome{ops: float64(volumes*mib<<20) / 1e6}, err
			})
			return err
		})
	}

	if err := run("stream", &write); err != nil {
		return write, read, err
	}

	const dropCaches = "sync -f /mnt/data; " +
		"find /mnt/data -type f -size +64k -exec dd if={} iflag=nocache count=0 status=none ';' || true"
	for _, m := range t.machines {
		if _, err := m.Shell(ctx, dropCaches); err != nil {
			return write, read, err
		}
	}
	err = run("check-stream", &read)
	return write, read, err
}

// neighbors are the rows of Neighbor's table. The others are compared with the first.
var neighbors = []struct {
	name, limit, mount string
	mib                int // to write
}{
	{name: "is quiet", limit: "none"},
	{name: "has no limit", limit: "none", mount: "/mnt/2", mib: 1200},
	{name: "is limited to 20 MiB/s", limit: "bytes=20MiB", mount: "/mnt/2", mib: 290},
	{name: "is limited to 5 MiB/s", limit: "bytes=5MiB", mount: "/mnt/2", mib: 72},
	{name: "is limited to 5 MiB/s, on the same client and connection", limit: "bytes=5MiB", mount: "/mnt/1", mib: 72},
}

// Neighbor prints the latency of small synchronous writes to one export, while another is being
// written as fast as the client can.
func Neighbor(ctx context.Context, options Options, out io.Writer) error {
	table := "| the neighbor | p99, ms | to quiet | writes per second | the neighbor's MiB/s |\n" +
		strings.Repeat("| --- ", 5) + "|\n"
	var quiet time.Duration
	err := withoutInputs(ctx, options, cloud, servers[0], func(t *turn) error {
		for i, neighbor := range neighbors {
			dir := fmt.Sprint("noisy", i)
			addExport := fmt.Sprintf(
				"holdfast export add main /data/%s --mode 0777 --client 10.94.0.0/24:rw --limit %s",
				dir, neighbor.limit)
			if _, err := t.holdfast(ctx, t.machines[0], addExport); err != nil {
				return err
			}

			const measured = 10 * time.Second
			var small work.StreamResult
			var took time.Duration
			err := t.mounted(ctx, 2, func() error {
				var noise errgroup.Group
				if neighbor.mib > 0 {
					// The neighbor is another process, because Linux shares its slots among
					// processes.
					write := fmt.Sprintf("dd if=/dev/zero of=%s/%s/big bs=1M count=%d conv=fsync",
						neighbor.mount, dir, neighbor.mib)
					began := time.Now()
					noise.Go(func() error {
						_, err := t.client.Shell(ctx, write)
						took = time.Since(began)
						return err
					})
					time.Sleep(3 * time.Second) // the burst is over by then
				}

				args := work.StreamArgs{Kind: work.StreamSync, Dirs: onHost("/mnt/1"), Duration: measured}
				streamErr := t.client.Guest().Run(ctx, "stream", args, &small)
				noiseErr := noise.Wait()
				return errors.Join(streamErr, noiseErr)
			})
			if err != nil {
				return err
			}

			if i == 0 {
				quiet = small.P99
				took = measured
			}
			slowdown := float64(small.P99) / float64(quiet)
			writeRate := float64(small.Counts[0]) / measured.Seconds()
			noiseRate := float64(neighbor.mib) / took.Seconds()
			table += fmt.Sprintf("| %s | %s | %.2f | %s | %s |\n",
				neighbor.name, number(small.P99.Seconds()*1e3), slowdown, number(writeRate), number(noiseRate))
		}
		return nil
	})
	if err != nil {
		return err
	}

	_, err = io.WriteString(out, table)
	return err
}
