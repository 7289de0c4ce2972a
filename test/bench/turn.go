package bench

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"math"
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
	export   string
	// mountOptions follow the version, with a leading comma.
	mountOptions string
}

// duration returns the length of a workload that has no natural end.
func (t *turn) duration() time.Duration {
	if t.server.binary != "" {
		return cmp.Or(t.Duration, longRun)
	}
	return cmp.Or(t.Duration, shortRun)
}

// inLab calls f with the client and the server running.
func (t *turn) inLab(ctx context.Context, f func(Delays) error) (err error) {
	if t.lab, err = lab.New(); err != nil {
		return err
	}
	defer func() { err = errors.Join(t.withLogs(err), t.lab.Close()) }()
	fmt.Fprintf(t.Log, "bench: %s: starting %s\n", t.profile, t.server)
	delays, err := t.start(ctx)
	if err != nil {
		return err
	}
	return f(delays)
}

func (t *turn) run(ctx context.Context, ws []workload, r *Report) error {
	if t.server.skips != nil {
		ws = slices.DeleteFunc(slices.Clone(ws), t.server.skips)
	}
	if len(ws) == 0 {
		return nil
	}
	return t.inLab(ctx, func(d Delays) error {
		r.find(t.server.name).Delays = d
		return t.measureAll(ctx, ws, r)
	})
}

func (t *turn) measureAll(ctx context.Context, ws []workload, r *Report) error {
	began := time.Now()
	kernel, err := t.client.Shell(ctx, "uname -r")
	if err != nil {
		return err
	}
	r.Kernel = strings.TrimSpace(kernel)
	column := r.find(t.server.name)
	for _, w := range ws {
		m, err := t.measure(ctx, w)
		if err != nil {
			return fmt.Errorf("workload %s: %w", w.name, err)
		}
		column.add(w.name, m)
		fmt.Fprintf(t.Log, "bench: %3.0f s: %s: %s %s/s; %s\n", time.Since(began).Seconds(), w.name, number(m.rate()), w.unit, m.details())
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
	return max(0, starts-1)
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

// limitTransfers sets the disks' speed. Outside the measurements they transfer without a limit,
// which saves minutes, but flush as slowly as ever, because servers adapt to that.
func (t *turn) limitTransfers(limit bool) {
	s := t.profile.disk
	if !limit {
		s.BytesPerSecond = 0
	}
	for _, m := range t.machines {
		m.Disk.SetSpeed(s)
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
func (t *turn) probe(ctx context.Context) (d Delays, err error) {
	first, p := t.machines[0], t.profile
	sample := func(m *lab.Machine, script string, count int) []float64 {
		out, shellErr := m.Shell(ctx, script)
		var values []float64
		for _, match := range probeResult.FindAllStringSubmatch(out, -1) {
			value, _ := strconv.ParseFloat(match[1], 64) // 0 fails the comparison below
			values = append(values, value)
		}
		if shellErr != nil || len(values) != count {
			err = errors.Join(err, shellErr, fmt.Errorf("measure the delays: unexpected output %q", out))
			return make([]float64, count)
		}
		return values
	}
	median := func(values []float64) float64 { return slices.Sorted(slices.Values(values))[len(values)/2] }
	ping := func(from, to *lab.Machine) float64 {
		return median(sample(from, "ping -n -c 41 -i 0.003 "+to.Addr, 41))
	}
	disk := sample(first, probeDisk, 6)
	d = Delays{FlushMS: median(disk[:5]) * 100, DiskMBPerSecond: 32 / disk[5], ClientMS: ping(t.client, first)}
	if len(t.machines) > 1 {
		d.BetweenMS = ping(first, t.machines[1])
	}
	ms := func(d time.Duration) float64 { return d.Seconds() * 1e3 }
	if err == nil && (d.FlushMS < ms(p.disk.Flush) || d.ClientMS < ms(p.toClient) || (len(t.machines) > 1 && d.BetweenMS < ms(p.between)) ||
		(p.disk.BytesPerSecond > 0 && d.DiskMBPerSecond*1e6 > float64(p.disk.BytesPerSecond))) {
		err = fmt.Errorf("the server escapes the profile's delays: %+v", d)
	}
	return d, err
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
	if _, err := t.client.Shell(ctx, fmt.Sprintf("clients=%d version=%s export=%s\n%s", clients, t.Version+t.mountOptions, t.export, mountClients)); err != nil {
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
	return t.client.Shell(ctx, fmt.Sprintf("%s\nfiles=%d tree=%d seconds=%.0f; cd /mnt/1\n%s", functions, smallFiles, treeFiles, max(1, t.duration().Seconds()), script))
}

// measure prepares a workload, runs it, and checks its result, each on fresh mounts.
func (t *turn) measure(ctx context.Context, w workload) (m Measurement, err error) {
	ctx, cancel := context.WithTimeout(ctx, stepTimeout+t.Duration)
	defer cancel()
	t.limitTransfers(false)
	if err := t.mounted(ctx, 1, func() error { return w.prepare(ctx, t) }); err != nil {
		return m, fmt.Errorf("prepare: %w", err)
	}
	for _, machine := range t.machines { // so that no workload pays for earlier writes
		if _, err := machine.Shell(ctx, "sync -f /mnt"); err != nil {
			return m, err
		}
	}
	t.limitTransfers(true)
	var check func() error
	err = t.mounted(ctx, max(1, w.clients), func() error {
		check, err = w.run(ctx, t, func(work func() (outcome, error)) error {
			m, err = t.count(ctx, work)
			return err
		})
		return err
	})
	if err != nil {
		return m, err
	}
	t.limitTransfers(false)
	if err := t.mounted(ctx, 1, check); err != nil {
		return m, fmt.Errorf("the result is wrong: %w", err)
	}
	return m, nil
}

// count measures work.
func (t *turn) count(ctx context.Context, work func() (outcome, error)) (m Measurement, err error) {
	requests := func() map[string]int {
		out, shellErr := t.client.Shell(ctx, "cat /proc/self/mountstats")
		err = errors.Join(err, shellErr)
		return countRequests(out)
	}
	sent := requests()
	var disks []slow.Counts
	for _, machine := range t.machines {
		disks = append(disks, machine.Disk.Counts())
	}
	before, beforeErr := readCPU(t.machines)
	began, pause := time.Now(), watchPauses()
	o, workErr := work()
	m = Measurement{Ops: o.ops, Seconds: time.Since(began).Seconds(), LongestMS: o.longest.Seconds() * 1e3, PauseMS: pause().Seconds() * 1e3}
	after, afterErr := readCPU(t.machines)
	if err := errors.Join(workErr, beforeErr, afterErr); err != nil {
		return m, err
	}
	all := max(after.all-before.all, 0.01)
	// The others' time falls if a busy program ends without leaving its time to its parent.
	m.CPUBusy, m.CPUForeign = (after.busy-before.busy)/all, math.Abs(after.foreign-before.foreign)/all
	for i := range after.machines {
		m.CPUSeconds = append(m.CPUSeconds, after.machines[i]-before.machines[i])
	}
	for i, machine := range t.machines {
		now := machine.Disk.Counts()
		m.Disks = append(m.Disks, slow.Counts{Flushes: now.Flushes - disks[i].Flushes, BytesWritten: now.BytesWritten - disks[i].BytesWritten})
	}
	m.Requests = requests()
	for name := range m.Requests {
		m.Requests[name] -= sent[name]
		if m.Requests[name] == 0 {
			delete(m.Requests, name)
		}
	}
	return m, err
}

// countRequests adds up the requests of all mounts in /proc/self/mountstats, by name.
func countRequests(mountstats string) map[string]int {
	counts, listed := map[string]int{}, false
	for line := range strings.Lines(mountstats) {
		var name string
		var count int
		if strings.HasPrefix(line, "device ") || strings.Contains(line, "per-op statistics") {
			listed = !strings.HasPrefix(line, "device ")
		} else if _, err := fmt.Sscan(line, &name, &count); err == nil && listed {
			counts[strings.TrimSuffix(name, ":")] += count
		}
	}
	return counts
}
