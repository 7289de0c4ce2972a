package size

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"math"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"time"

	"holdfast/client"
	"holdfast/client/api"
	"holdfast/internal/cluster"
	"holdfast/internal/wire/nfsclient"
	"holdfast/test/lab"
)

// step names something that is measured. A start or a failover lasts until a client has found and
// changed a random file.
type step string

const (
	stepStart        step = "start"
	stepKilledStart  step = "start after a kill"
	stepFailover     step = "failover to a cold follower"
	stepIncremental  step = "backup of 100 changes"
	stepCreate       step = "create"
	stepCachedLookup step = "cached lookup"
	stepColdLookup   step = "cold lookup of a path"
	stepColdListing  step = "cold listing of 100 files"
	stepRandomRead   step = "lookup and read of any file"
	stepSparseRead   step = "cold read of the sparse file"
	stepSparseRemove step = "removal of the sparse file"
	stepCatchUp      step = "catch-up without the log"
	stepFill         step = "offline fill"
	stepBackup       step = "full backup"
	stepSend         step = "rebuild, sender"
	stepReceive      step = "rebuild, receiver"
	stepCheck        step = "check"
)

// steps has the order of the report.
var steps = []step{
	stepStart, stepKilledStart, stepFailover, stepIncremental, stepCreate, stepCachedLookup, stepColdLookup,
	stepColdListing, stepRandomRead, stepSparseRead, stepSparseRemove, stepCatchUp,
	stepFill, stepBackup, stepSend, stepReceive, stepCheck,
}

// form starts one node with an empty volume.
func (t *trial) form(ctx context.Context) (err error) {
	t.cluster, err = t.lab.FormNodes(ctx, lab.ClusterOptions{
		Binary:         t.options.Holdfast,
		Roles:          lab.DataNodes(1),
		Tick:           lab.DefaultTick,
		LargeDiskBytes: t.shape.diskBytes(),
		Cgroups:        true,
	})
	if err != nil {
		return err
	}
	t.leader = t.cluster.Nodes[0]

	export := t.cluster.Export()
	err = t.holdfast(ctx, "volume", "create", volumeName, "--address", export.Addr+"/24", "--device", "eth0",
		"--copies", "1", "--reserve", "64MiB",
		"--export", export.Path, "--client", "10.94.0.0/24:rw,no_root_squash,insecure")
	if err != nil {
		return err
	}
	if err := t.stopScrub(ctx); err != nil {
		return err
	}
	return t.awaitRest(ctx, t.leader)
}

// stopScrub turns the scrub off, whose reads would count toward other steps.
func (t *trial) stopScrub(ctx context.Context) error {
	admin := client.Local(t.leader.Data)
	defer admin.Close()

	current, err := admin.Config(ctx)
	if err != nil {
		return err
	}
	spec := current.Spec.Volume(volumeName)
	spec.ScrubRate = 0
	_, err = admin.UpdateVolume(ctx, volumeName, api.VolumeRequest{Spec: *spec, Base: current.Revision, Force: true})
	return err
}

// fill creates the files while the node is stopped, and starts it with its memory limit.
func (t *trial) fill(ctx context.Context) error {
	if err := t.leader.Process.Stop(ctx); err != nil {
		return err
	}
	stores, _ := filepath.Glob(filepath.Join(t.leader.Data, "volumes/*/store")) // the pattern is valid
	if len(stores) != 1 {
		return fmt.Errorf("the node has the stores %q, want one", stores)
	}

	if err := t.runFiller(ctx, filepath.Dir(stores[0])); err != nil {
		return fmt.Errorf("%s: %w", stepFill, err)
	}
	if err := t.leader.Cgroup.LimitMemory(memoryBytes); err != nil {
		return err
	}
	if err := t.restartCold(ctx, t.leader); err != nil {
		return err
	}

	// The sizes are taken once the node has caught up with its compactions.
	if err := t.leader.Process.Stop(ctx); err != nil {
		return err
	}
	const script = `du -sB1 "$0/meta" | cut -f1; du -s --inodes "$0" | cut -f1; find "$0/meta" -name '*.sst' | wc -l`
	out, err := exec.CommandContext(ctx, "sh", "-ec", script, stores[0]).Output()
	if err == nil {
		_, err = fmt.Sscan(string(out), &t.result.MetadataBytes, &t.result.HostInodes, &t.result.Tables)
	}
	if err != nil {
		return fmt.Errorf("measure the store: %w", err)
	}
	return t.restartCold(ctx, t.leader)
}

// runFiller has another process call Fill for the replica in dir.
func (t *trial) runFiller(ctx context.Context, dir string) error {
	request, err := json.Marshal(fillRequest{Dir: dir, Shape: t.shape})
	if err != nil {
		return err
	}

	// The limit keeps the machine from caching the volume twice, above and below the disk.
	group, err := t.lab.AddCgroup("filler")
	if err != nil {
		return err
	}
	if err := group.LimitMemory(2 << 30); err != nil {
		return err
	}
	argv := group.Wrap(fmt.Sprintf("/proc/%d/exe", os.Getpid()), FillArgument, string(request))
	filler := exec.CommandContext(ctx, argv[0], argv[1:]...)
	filler.Stderr = t.options.Log

	began := time.Now()
	before := t.leader.SlowDisk.Counts()
	if err := filler.Run(); err != nil {
		return err
	}
	t.record(stepFill, cost{
		Count:      1,
		Seconds:    time.Since(began).Seconds(),
		CPUSeconds: (filler.ProcessState.UserTime() + filler.ProcessState.SystemTime()).Seconds(),
		Disk:       t.leader.SlowDisk.Counts().Sub(before),
	})
	return nil
}

// backUp measures a full backup and incremental ones. The repository is not on the node's disk.
func (t *trial) backUp(ctx context.Context) error {
	const job = "job"
	repository := filepath.Join(t.lab.Dir, "repository")
	if err := os.Mkdir(repository, 0o700); err != nil {
		return err
	}

	err := t.measure(ctx, stepBackup, 1, func(ctx context.Context) error {
		err := t.holdfast(ctx, "backup", "set", volumeName, job, "--repository", repository, "--every", "8760h")
		if err != nil {
			return err
		}
		return t.await(ctx, hasBackup)
	})
	if err != nil {
		return err
	}

	if t.shape.Ordinary == 0 {
		if err := repeat(rounds, t.backUpChanges)(ctx); err != nil {
			return err
		}
	}
	if err := t.holdfast(ctx, "backup", "remove", volumeName, job); err != nil {
		return err
	}
	return os.RemoveAll(repository)
}

func hasBackup(status *api.VolumeStatus) (bool, error) {
	if len(status.Backups) == 0 {
		return false, nil
	}
	job := &status.Backups[0]
	if job.Error != "" {
		return false, errors.New(job.Error)
	}
	return !job.Newest.IsZero() && job.Progress == "", nil
}

// backUpChanges measures an incremental backup of changes that are no longer cached.
func (t *trial) backUpChanges(ctx context.Context) error {
	if err := repeat(100, t.changeAnyFile)(ctx); err != nil {
		return err
	}
	if err := t.restartCold(ctx, t.leader); err != nil {
		return err
	}
	return t.measure(ctx, stepIncremental, 1, func(ctx context.Context) error {
		return t.holdfast(ctx, "backup", "run", volumeName)
	})
}

// startCleanly measures starts of the only node after a normal stop and a reboot.
func (t *trial) startCleanly(ctx context.Context) error {
	for range rounds {
		if err := stopCold(ctx, t.leader); err != nil {
			return err
		}
		err := t.measureOn(ctx, 1, t.changeAnyFile, &meter{step: stepStart, node: t.leader, start: true})
		if err != nil {
			return err
		}
	}
	return nil
}

// readCold measures the first requests after a reboot. They are few, so that they do not warm even
// the smallest volume.
func (t *trial) readCold(ctx context.Context) error {
	const requests = 100
	sparse, err := t.nfs.Open(ctx, t.nfs.Root(), sparseName, nfsclient.OpenOptions{})
	if err != nil {
		return err
	}

	findAnyFile := func(ctx context.Context) error {
		_, err := t.findFile(ctx, t.random.IntN(t.shape.Files))
		return err
	}
	readAnyBlock := func(ctx context.Context) error {
		offset := sparseOffset(t.random.IntN(sparseBlocks))
		return verify(ctx, sparse, offset, content(0, offset, blockBytes))
	}

	for _, kind := range []struct {
		step    step
		request func(context.Context) error
	}{
		{step: stepColdLookup, request: findAnyFile},
		{step: stepColdListing, request: t.listAnyDir},
		{step: stepSparseRead, request: readAnyBlock},
	} {
		if err := t.restartCold(ctx, t.leader); err != nil {
			return err
		}
		if _, err := t.nfs.GetAttr(ctx, t.nfs.Root()); err != nil {
			return fmt.Errorf("reconnect: %w", err)
		}
		if err := t.measure(ctx, kind.step, requests, repeat(requests, kind.request)); err != nil {
			return err
		}
	}
	return nil
}

// lookUp measures reads all over the volume, which fill the caches, and then repeated lookups of a
// few files.
func (t *trial) lookUp(ctx context.Context) error {
	const reads, hotFiles, lookups = 20_000, 1000, 100_000
	readAny := func(ctx context.Context, i int) error { return t.readFile(ctx, int(scramble(i)%uint64(t.shape.Files))) }
	if err := t.measure(ctx, stepRandomRead, reads, inParallel(reads, readAny)); err != nil {
		return err
	}

	numbers, dirs, err := t.findDirs(ctx, hotFiles)
	if err != nil {
		return err
	}
	lookUpHot := func(ctx context.Context, i int) error {
		_, _, err := t.nfs.Lookup(ctx, dirs[i%hotFiles], fileName(numbers[i%hotFiles]*filesPerDir))
		return err
	}
	if err := inParallel(2*hotFiles, lookUpHot)(ctx); err != nil {
		return err
	}
	return t.measure(ctx, stepCachedLookup, lookups, inParallel(lookups, lookUpHot))
}

// rebuild adds a data node and a witness, and measures how the volume gets its second copy.
func (t *trial) rebuild(ctx context.Context) error {
	if err := t.restartCold(ctx, t.leader); err != nil {
		return err
	}
	for _, role := range []cluster.Role{cluster.RoleData, cluster.RoleWitness} {
		node, err := t.cluster.AddMachine()
		if err != nil {
			return err
		}
		if err := node.Cgroup.LimitMemory(memoryBytes); err != nil {
			return err
		}
		if err := t.cluster.Join(ctx, node, role); err != nil {
			return err
		}
	}
	t.follower = t.cluster.Nodes[1]

	addCopy := func(ctx context.Context) error {
		if err := t.holdfast(ctx, "volume", "set", volumeName, "--copies", "2", "--no-wait"); err != nil {
			return err
		}
		return t.awaitCopies(ctx)
	}
	sender := &meter{step: stepSend, node: t.leader}
	receiver := &meter{step: stepReceive, node: t.follower}
	return t.measureOn(ctx, 1, addCopy, sender, receiver)
}

// check measures a check of both copies, which also shows that the rebuild was correct. The counts
// are those of the original copy.
func (t *trial) check(ctx context.Context) error {
	original := t.leader
	for _, node := range []*lab.Node{t.follower, original} {
		if err := t.restartCold(ctx, node); err != nil {
			return err
		}
	}
	check := func(ctx context.Context) error { return t.cluster.Check(ctx, t.leader) }
	return t.measureOn(ctx, 1, check, &meter{step: stepCheck, node: original})
}

// busyDirs is the number of existing directories in which clients create files.
const busyDirs = 100

// create measures the creation of files in existing directories.
func (t *trial) create(ctx context.Context) error {
	const files = 30_000
	_, dirs, err := t.findDirs(ctx, busyDirs)
	if err != nil {
		return err
	}
	return t.measure(ctx, stepCreate, files, t.createIn(dirs, files))
}

// failOver measures how long a client waits if the leader is killed after the follower's reboot.
func (t *trial) failOver(ctx context.Context) error {
	for range rounds {
		if err := t.restartCold(ctx, t.follower); err != nil {
			return err
		}
		if err := t.leader.Process.Kill(); err != nil {
			return err
		}
		t.leader, t.follower = t.follower, t.leader
		if err := t.measure(ctx, stepFailover, 1, t.changeAnyFile); err != nil {
			return err
		}
	}
	return t.restartCold(ctx, t.follower)
}

// catchUp measures the return of a follower that has missed more writes than the leader's log
// keeps, all to one small file. The counts are those of the leader, which has to find that file.
func (t *trial) catchUp(ctx context.Context) error {
	const writes, fileWrites = 512, 8
	file, err := t.nfs.Open(ctx, t.nfs.Root(), "busy", nfsclient.OpenOptions{Create: nfsclient.Guarded})
	if err != nil {
		return err
	}
	if err := stopCold(ctx, t.follower); err != nil {
		return err
	}

	data := content(0, 0, writeBytes)
	for i := range uint64(writes) {
		if err := file.Write(ctx, data, i%fileWrites*writeBytes); err != nil {
			return err
		}
	}
	if err := settle(ctx, t.leader); err != nil {
		return err
	}

	installs := func() int { return strings.Count(t.follower.Log(math.MaxInt), "installed a full copy") }
	before := installs()
	if err := t.follower.Start(); err != nil {
		return err
	}
	if err := t.measure(ctx, stepCatchUp, 1, t.awaitCopies); err != nil {
		return err
	}
	if installs() == before {
		t.logf("%s: not reported, because the follower has caught up from the log", stepCatchUp)
		delete(t.result.Costs, stepCatchUp)
	}
	return nil
}

// startAfterKill measures starts of a leader that was killed right after a burst of creates, and
// rebooted. The follower stays down, so that the client has to wait for the replay.
func (t *trial) startAfterKill(ctx context.Context) error {
	const files = 5000
	if err := t.follower.Process.Stop(ctx); err != nil {
		return err
	}

	for range rounds {
		_, dirs, err := t.findDirs(ctx, busyDirs)
		if err != nil {
			return err
		}
		if err := t.createIn(dirs, files)(ctx); err != nil {
			return err
		}
		if err := t.leader.Process.Kill(); err != nil {
			return err
		}
		if err := t.leader.SlowDisk.Remount(); err != nil {
			return err
		}

		err = t.measureOn(ctx, 1, t.changeAnyFile, &meter{step: stepKilledStart, node: t.leader, start: true})
		if err != nil {
			return err
		}
	}
	return nil
}

// removeSparseFile measures the removal of the sparse file, until the disk has been quiet for a
// second.
func (t *trial) removeSparseFile(ctx context.Context) error {
	if err := settle(ctx, t.leader); err != nil {
		return err
	}
	return t.measure(ctx, stepSparseRemove, 1, func(ctx context.Context) error {
		if err := t.nfs.Remove(ctx, t.nfs.Root(), sparseName); err != nil {
			return err
		}
		return settle(ctx, t.leader)
	})
}
