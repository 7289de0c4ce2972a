package bench

import (
	"context"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"time"

	"holdfast/test/bench/queue"
	"holdfast/test/lab"
)

// target is a running server of Queue, in a lab of its own. It uses the host's disk and has no
// delays, because emulating them would take the CPU time that is needed to fill its queue.
type target struct {
	server  server
	lab     *lab.Lab
	address string
	cluster *lab.Cluster // of Holdfast
	process *lab.Process // of any other server
	export  string       // the directory that Ganesha exports

	prepared map[string]bool // by queue.Load.Name
	runs     int
	cachedAt time.Time // see keepCached
}

// startTarget starts one of queueServers. The caller must close its lab.
func startTarget(ctx context.Context, server server) (*target, error) {
	ctx, cancel := context.WithTimeout(ctx, stepTimeout)
	defer cancel()

	ownLab, err := lab.New()
	if err != nil {
		return nil, err
	}
	t := &target{server: server, lab: ownLab, prepared: map[string]bool{}}

	switch {
	case server.binary != "":
		t.address = volumeAddr + ":2049"
		t.cluster, err = t.lab.FormCluster(ctx, lab.ClusterOptions{
			Binary: server.binary,
			Roles:  lab.DataNodes(server.machines),
			Copies: server.machines,
			Tick:   lab.DefaultTick,
		})
	case server.name == floorName:
		err = t.startFloor(ctx)
	default:
		err = t.startGanesha(ctx)
	}
	if err != nil {
		return nil, errors.Join(err, t.lab.Close())
	}
	return t, nil
}

func (t *target) startGanesha(ctx context.Context) error {
	ganesha, err := t.lab.StartGanesha(ctx)
	if err != nil {
		return err
	}
	t.address = ganesha.Export().Addr + ":2049"
	t.process = ganesha.Process
	t.export = ganesha.Dir
	return nil
}

// limit applies the limits of the links and the CPUs.
func (t *target) limit(options Options) error {
	if options.LinkMegabits > 0 {
		if err := t.lab.Net.LimitLinks(options.LinkMegabits); err != nil {
			return err
		}
	}
	if options.CPUPercent > 0 {
		return t.lab.ShareCPU(options.CPUPercent)
	}
	return nil
}

func (t *target) startFloor(ctx context.Context) error {
	self, err := os.Executable()
	if err != nil {
		return err
	}
	netns, err := t.lab.Net.AddNode(floorName, volumeAddr)
	if err != nil {
		return err
	}

	t.address = volumeAddr + queue.FloorPort
	t.process, err = t.lab.Start(netns, floorName, self, queue.FloorArgument, t.lab.Dir)
	if err != nil {
		return err
	}
	return t.lab.AwaitPort(ctx, t.process, t.address)
}

// connect returns a generator whose connection ends with ctx.
func (t *target) connect(ctx context.Context, address string, load queue.Load) (*queue.Generator, error) {
	// The ports of recent runs are still in TIME-WAIT.
	const reservedPorts = 1023
	t.runs++
	conn, err := t.lab.Net.DialFromPort(ctx, 1+t.runs%reservedPorts, address)
	if err != nil {
		return nil, err
	}
	context.AfterFunc(ctx, func() { conn.Close() })

	// Otherwise each run would find the blocks of the last one in the caches.
	load.Seed = uint64(t.runs)

	if t.server.name == floorName {
		return queue.ConnectFloor(conn, load), nil
	}
	return queue.Connect(conn, load)
}

// perform runs a number of operations without measuring them.
func (t *target) perform(ctx context.Context, address string, load queue.Load, count int) error {
	ctx, cancel := context.WithTimeout(ctx, stepTimeout)
	defer cancel()

	generator, err := t.connect(ctx, address, load)
	if err != nil {
		return err
	}
	if err := generator.RunCount(count); err != nil {
		return err
	}
	return generator.Close()
}

// prepare creates the volumes and files that a row expects.
func (t *target) prepare(ctx context.Context, row queueRow) error {
	if t.server.name == floorName {
		return nil
	}

	if t.export != "" && row.load.Operation == queue.Create {
		if out, err := exec.CommandContext(ctx, "sh", "-c", syncDirectory+t.export).CombinedOutput(); err != nil {
			return fmt.Errorf("make Ganesha's creates durable, which needs ext4: %w: %s", err, out)
		}
	}

	if err := t.prepareLoad(ctx, row.load); err != nil {
		return err
	}
	for i := range row.volumes {
		if err := t.writeVolume(ctx, i); err != nil {
			return err
		}
	}
	return nil
}

func (t *target) prepareLoad(ctx context.Context, load queue.Load) error {
	if t.prepared[load.Name] || load.Operation == queue.Create {
		return nil
	}
	t.prepared[load.Name] = true

	if load.Operation == queue.Lookup {
		return t.perform(ctx, t.address, creates(load.Name), load.Files)
	}

	// Reading the file brings it into the page cache, however the server has written it.
	const count = queue.FileBytes / queue.LargeBytes
	if err := t.perform(ctx, t.address, largeTransfers(queue.Write, load.Name), count); err != nil {
		return err
	}
	return t.perform(ctx, t.address, largeTransfers(queue.Read, load.Name), count)
}

// keepCached reads the file of the reading rows again from time to time. Some hosts reclaim idle
// pages although they have free memory, and the rows would then measure the disk.
func (t *target) keepCached(ctx context.Context, file string) error {
	const interval = 15 * time.Second
	if time.Since(t.cachedAt) < interval {
		return nil
	}

	t.cachedAt = time.Now()
	return t.perform(ctx, t.address, largeTransfers(queue.Read, file), queue.FileBytes/queue.LargeBytes)
}

// writeVolume writes small files to a volume, which it creates unless it is number 0.
func (t *target) writeVolume(ctx context.Context, number int) error {
	ctx, cancel := context.WithTimeout(ctx, stepTimeout)
	defer cancel()

	node := t.cluster.Nodes[0]
	addr := fmt.Sprint("10.94.0.", 100+number)
	if number > 0 {
		if _, err := node.Holdfast(ctx, createVolume(fmt.Sprint("v", number), addr, t.server.machines)...); err != nil {
			return err
		}
	}

	if err := t.lab.AwaitPort(ctx, node.Process, addr+":2049"); err != nil {
		return err
	}
	return t.perform(ctx, addr+":2049", creates("small"), writtenVolumeFiles)
}
