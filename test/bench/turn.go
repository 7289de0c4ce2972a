package bench

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"time"

	"holdfast/internal/raft/replica"
	"holdfast/test/lab"
	"holdfast/test/lab/slow"
)

const (
	// stepTimeout bounds the start of a server, and a workload with its preparation and check.
	stepTimeout = 5 * time.Minute
	// shortRun includes two periodic commits of ext4, and longRun a checkpoint of Holdfast.
	shortRun, longRun = 10 * time.Second, replica.DefaultCheckpointInterval + time.Second
)

// turn is one server's run through the workloads, in a lab of its own.
type turn struct {
	Options
	profile profile
	server  server
	inputs  string // see writeInputs

	lab      *lab.Lab
	client   *lab.Machine
	machines []*lab.Machine
	// fastDisks has the second disk of each machine, if the server has fast parts.
	fastDisks []*slow.Disk
	export    string
	// mountOptions follow the version, with a leading comma.
	mountOptions string
	// clockAhead is how far the clocks of Holdfast's nodes have been advanced.
	clockAhead time.Duration
	// failoversAtStop were counted when the nodes were last stopped. plannedChanges is the number
	// of changes of leader that restarts have caused.
	failoversAtStop, plannedChanges int
}

// duration returns the length of a workload that has no natural end.
func (t *turn) duration() time.Duration {
	if t.server.binary != "" {
		return cmp.Or(t.Duration, longRun)
	}
	return cmp.Or(t.Duration, shortRun)
}

// inLab calls measure with the client and the server running.
func (t *turn) inLab(ctx context.Context, measure func(Delays) error) (err error) {
	if t.lab, err = lab.New(); err != nil {
		return err
	}
	defer func() {
		err = t.withLogs(err)
		err = errors.Join(err, t.lab.Close())
	}()

	fmt.Fprintf(t.Log, "bench: %s: starting %s\n", t.profile, t.server)
	delays, err := t.start(ctx)
	if err != nil {
		return err
	}
	return measure(delays)
}

// run adds one round of the server to the report.
func (t *turn) run(ctx context.Context, chosen []workload, report *Report) error {
	if t.server.skips != nil {
		chosen = slices.DeleteFunc(slices.Clone(chosen), t.server.skips)
	}
	if t.server.binary == "" {
		chosen = slices.DeleteFunc(slices.Clone(chosen), func(w workload) bool { return w.onlyHoldfast })
	}
	if len(chosen) == 0 {
		return nil
	}

	return t.inLab(ctx, func(d Delays) error {
		report.find(t.server.name).Delays = d
		return t.measureAll(ctx, chosen, report)
	})
}

func (t *turn) measureAll(ctx context.Context, chosen []workload, report *Report) error {
	began := time.Now()
	kernel, err := t.client.Shell(ctx, "uname -r")
	if err != nil {
		return err
	}
	report.Kernel = strings.TrimSpace(kernel)

	column := report.find(t.server.name)
	for _, w := range chosen {
		m, err := t.measure(ctx, w)
		if err != nil {
			return fmt.Errorf("workload %s: %w", w.name, err)
		}
		column.add(w.name, m)
		fmt.Fprintf(t.Log, "bench: %3.0f s: %s: %s %s/s; %s\n",
			time.Since(began).Seconds(), w.name, number(m.rate()), w.unit, m.details())
	}

	if t.server.binary != "" {
		column.Failovers += t.failovers(ctx)
	}
	return nil
}

// failovers returns how often Holdfast's volume has changed its leader, which starved nodes do.
func (t *turn) failovers(ctx context.Context) int {
	starts := 0
	for _, m := range t.machines {
		log, _ := m.Shell(ctx, "cat /run/log")
		starts += strings.Count(log, "now serving the volume")
	}
	return max(0, starts-1-t.plannedChanges)
}

// withLogs adds the end of the servers' logs to an error.
func (t *turn) withLogs(err error) error {
	if err == nil || errors.Is(err, context.Canceled) {
		return err
	}

	ctx, cancel := context.WithTimeout(context.Background(), 10*time.Second)
	defer cancel()
	for _, m := range t.machines {
		if log, _ := m.Shell(ctx, "tail -n 8 /run/log"); log != "" {
			err = fmt.Errorf("%w\nlog of %s:\n%s", err, m.Name, log)
		}
	}
	return err
}

// start starts the client and the server, applies the profile, and measures its effect.
func (t *turn) start(ctx context.Context) (Delays, error) {
	ctx, cancel := context.WithTimeout(ctx, stepTimeout)
	defer cancel()

	guests := 1
	if t.server.inGuests {
		guests += t.server.machines
	}
	booted, err := t.lab.BootMachines(ctx, guests, append([]string{"macvlan"}, t.server.modules...)...)
	if err != nil {
		return Delays{}, err
	}
	t.client = booted[0]
	t.machines = booted[1:]
	if !t.server.inGuests {
		if t.machines, err = t.lab.AddMachines(ctx, t.server.machines); err != nil {
			return Delays{}, err
		}
	}

	if err := t.lab.Delay(t.machines, t.profile.between, t.client, t.profile.toClient); err != nil {
		return Delays{}, err
	}
	if t.LinkMegabits > 0 {
		if err := t.lab.Net.LimitLinks(t.LinkMegabits); err != nil {
			return Delays{}, err
		}
	}
	if err := t.addSSDs(ctx); err != nil {
		return Delays{}, err
	}
	t.profile.disk.FUA = t.server.fua
	t.limitTransfers(false)
	if t.server.fua {
		for _, m := range t.machines {
			if _, err := m.Shell(ctx, "cd /sys/block/sda; echo 1 >device/rescan; grep -x 1 queue/fua"); err != nil {
				return Delays{}, err
			}
		}
	}

	if t.export, err = t.server.start(ctx, t); err != nil {
		return Delays{}, err
	}
	if _, err := t.client.Shell(ctx, "tar xf "+t.inputs+"/inputs.tar -C /tmp; chmod 1777 /tmp"); err != nil {
		return Delays{}, err
	}

	t.limitTransfers(true)
	return t.probe(ctx)
}

// limitTransfers sets the disks' speed. Outside the measurements they seek and transfer at once,
// which saves minutes, but flush as slowly as ever, because servers adapt to that.
func (t *turn) limitTransfers(limit bool) {
	speed := t.profile.disk
	if !limit {
		speed.BytesPerSecond = 0
		speed.Seek = 0
	}
	for _, m := range t.machines {
		m.Disk.SetSpeed(speed)
	}
}

// probeDisk overwrites a file in the server's file system, and prints the seconds for each of five
// series of ten flushed writes, and then for 32 MB.
const probeDisk = `write() { dd if=/dev/zero of=/mnt/probe "$@" 2>&1 | grep -o 'copied, [0-9.]*'; }
write bs=4k count=10 conv=fsync >/dev/null; sync -f /mnt
for i in 1 2 3 4 5; do write bs=4k count=10 oflag=dsync conv=notrunc; done
write bs=1MB count=32 conv=fsync; rm /mnt/probe`

var probeResult = regexp.MustCompile(`(?:time=|copied, )([0-9.]+)`)

// probe measures the delays as the server's first machine sees them, and fails if any is shorter
// than the profile says.
func (t *turn) probe(ctx context.Context) (Delays, error) {
	// sample returns the first count figures that a script prints. If it fails, it adds to err and
	// returns zeros.
	var err error
	sample := func(machine *lab.Machine, script string, count int) []float64 {
		out, shellErr := machine.Shell(ctx, script)
		var values []float64
		for _, match := range probeResult.FindAllStringSubmatch(out, -1) {
			value, _ := strconv.ParseFloat(match[1], 64) // 0 fails the comparison below
			values = append(values, value)
		}
		if shellErr != nil || len(values) < count {
			err = errors.Join(err, shellErr, fmt.Errorf("measure the delays: unexpected output %q", out))
			return make([]float64, count)
		}
		return values[:count]
	}
	median := func(values []float64) float64 { return slices.Sorted(slices.Values(values))[len(values)/2] }
	ping := func(from, to *lab.Machine) float64 {
		// With a deadline, ping goes on until it has all its replies. Without one, it waits only
		// two round trips for the last, which a short pause of the machine exceeds.
		return median(sample(from, "ping -n -c 41 -i 0.003 -w 30 "+to.Addr, 41))
	}

	// These describe what probeDisk does.
	const series, writesPerSeries, megabytes = 5, 10, 32
	first := t.machines[0]
	seconds := sample(first, probeDisk, series+1)
	delays := Delays{
		FlushMS:         median(seconds[:series]) * (1e3 / writesPerSeries),
		DiskMBPerSecond: megabytes / seconds[series],
	}

	delays.ClientMS = ping(t.client, first)
	if len(t.machines) > 1 {
		delays.BetweenMS = ping(first, t.machines[1])
	}
	if err != nil {
		return delays, err
	}

	if t.fasterThanProfile(delays) {
		return delays, fmt.Errorf("the server escapes the profile's delays: %+v", delays)
	}
	return delays, nil
}

// fasterThanProfile reports whether the disk or the network is faster than the profile allows.
func (t *turn) fasterThanProfile(measured Delays) bool {
	ms := func(d time.Duration) float64 { return d.Seconds() * 1e3 }
	disk := t.profile.disk

	fastFlush := measured.FlushMS < ms(disk.Flush)
	fastTransfer := disk.BytesPerSecond > 0 && measured.DiskMBPerSecond*1e6 > float64(disk.BytesPerSecond)
	fastClient := measured.ClientMS < ms(t.profile.toClient)
	fastPeer := len(t.machines) > 1 && measured.BetweenMS < ms(t.profile.between)
	return fastFlush || fastTransfer || fastClient || fastPeer
}

// mountClients mounts the export at /mnt/1 to /mnt/$clients. Each mount after the first has its own
// network namespace, address and host name, so that the server sees separate clients.
const mountClients = `mkdir -p $(seq -f /mnt/%g $clients); mount -t nfs -o vers=$version $export /mnt/1
for i in $(seq 2 $clients); do
	if [ ! -e /run/net$i ]; then
		touch /run/net$i
		unshare --net=/run/net$i --uts sh -ec "hostname client$i
			nsenter --net=/proc/1/ns/net ip link add link vec0 name eth0 netns \$\$ type macvlan
			printf 'addr add 10.94.0.$((200 + i))/24 dev eth0\nlink set eth0 up\n' | ip -batch -"
	fi
	nsenter --net=/run/net$i unshare --uts sh -ec "hostname client$i; mount.nfs $export /mnt/$i -o vers=$version"
done`

// mounted runs f on fresh mounts, so that the client has neither cached data nor delegations.
func (t *turn) mounted(ctx context.Context, clients int, f func() error) error {
	script := fmt.Sprintf("clients=%d version=%s export=%s\n%s",
		clients, t.Version+t.mountOptions, t.export, mountClients)
	if _, err := t.client.Shell(ctx, script); err != nil {
		return fmt.Errorf("mount: %w", err)
	}

	if err := f(); err != nil {
		return err
	}
	_, err := t.client.Shell(ctx, "umount /mnt/*; rmdir /mnt/*")
	return err
}

// shell runs a script in the export. It does nothing if the script is empty.
func (t *turn) shell(ctx context.Context, script string) (string, error) {
	if script == "" {
		return "", nil
	}

	seconds := max(1, t.duration().Seconds())
	variables := fmt.Sprintf("files=%d tree=%d seconds=%.0f", smallFiles, treeFiles, seconds)
	return t.client.Shell(ctx, functions+"\n"+variables+"; cd /mnt/1\n"+script)
}

// measure prepares a workload, runs it, and checks its result, each on fresh mounts.
func (t *turn) measure(ctx context.Context, workload workload) (measured Measurement, err error) {
	ctx, cancel := context.WithTimeout(ctx, stepTimeout+t.Duration)
	defer cancel()

	t.limitTransfers(false)
	if err := t.mounted(ctx, 1, func() error { return workload.prepare(ctx, t) }); err != nil {
		return measured, fmt.Errorf("prepare: %w", err)
	}

	// No workload is to pay for earlier writes.
	for _, machine := range t.machines {
		if _, err := machine.Shell(ctx, "sync -f /mnt"); err != nil {
			return measured, err
		}
	}

	t.limitTransfers(true)
	timed := func(work func() (outcome, error)) (err error) {
		measured, err = t.count(ctx, work)
		return err
	}
	var check func() error
	err = t.mounted(ctx, max(1, workload.clients), func() (err error) {
		check, err = workload.run(ctx, t, timed)
		return err
	})
	if err != nil {
		return measured, err
	}

	t.limitTransfers(false)
	if err := t.mounted(ctx, 1, check); err != nil {
		return measured, fmt.Errorf("the result is wrong: %w", err)
	}
	return measured, nil
}

// count runs work, and measures its time and its use of the CPUs, the disks and the server.
func (t *turn) count(ctx context.Context, work func() (outcome, error)) (Measurement, error) {
	if t.CPUPercent > 0 {
		if err := t.lab.ShareCPU(t.CPUPercent); err != nil {
			return Measurement{}, err
		}
	}

	sentBefore, sentBeforeErr := t.requestsSent(ctx)
	var disks []*slow.Disk
	for _, machine := range t.machines {
		disks = append(disks, machine.Disk)
	}
	countDisks := startCounting(disks)
	countFastDisks := startCounting(t.fastDisks)
	before, beforeErr := readCPU(t.machines)

	began := time.Now()
	endWatch := watchPauses()
	done, workErr := work()
	took := time.Since(began)
	pause := endWatch()
	measured := Measurement{
		Ops:       done.ops,
		Seconds:   took.Seconds(),
		LongestMS: done.longest.Seconds() * 1e3,
		PauseMS:   pause.Seconds() * 1e3,
	}

	after, afterErr := readCPU(t.machines)
	if err := errors.Join(workErr, beforeErr, afterErr); err != nil {
		return measured, err
	}
	measured.CPUBusy, measured.CPUForeign = after.sharesSince(before)
	for i := range after.machines {
		measured.CPUSeconds = append(measured.CPUSeconds, after.machines[i]-before.machines[i])
	}

	measured.Disks = countDisks()
	measured.FastDisks = countFastDisks()

	sent, sentErr := t.requestsSent(ctx)
	for name := range sent {
		sent[name] -= sentBefore[name]
		if sent[name] == 0 {
			delete(sent, name)
		}
	}
	measured.Requests = sent
	return measured, errors.Join(sentBeforeErr, sentErr)
}

// startCounting returns a function that tells what the disks have done since.
func startCounting(disks []*slow.Disk) func() []slow.Counts {
	var before []slow.Counts
	for _, disk := range disks {
		before = append(before, disk.Counts())
	}

	return func() (since []slow.Counts) {
		for i, disk := range disks {
			since = append(since, disk.Counts().Sub(before[i]))
		}
		return since
	}
}

// requestsSent returns the number of requests that the client has sent on its mounts, by name.
func (t *turn) requestsSent(ctx context.Context) (map[string]int, error) {
	out, err := t.client.Shell(ctx, "cat /proc/self/mountstats")
	return countRequests(out), err
}

// countRequests adds up the requests of all mounts in /proc/self/mountstats, by name.
func countRequests(mountstats string) map[string]int {
	counts := map[string]int{}
	inStatistics := false
	for line := range strings.Lines(mountstats) {
		switch {
		case strings.HasPrefix(line, "device "):
			inStatistics = false
		case strings.Contains(line, "per-op statistics"):
			inStatistics = true
		case inStatistics:
			var name string
			var count int
			if _, err := fmt.Sscan(line, &name, &count); err == nil {
				counts[strings.TrimSuffix(name, ":")] += count
			}
		}
	}
	return counts
}
