package bench

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"time"

	"golang.org/x/sync/errgroup"

	"holdfast/test/lab"
	"holdfast/test/lab/work"
)

// workload is a row of the table. It does not depend on other workloads.
type workload struct {
	name, unit   string
	needs        []string // programs
	clients      int      // 0 means 1
	reads        bool     // it writes little or nothing
	onlyHoldfast bool
	// setsAttributes means that it changes the modes or times of most files.
	setsAttributes bool
	job
}

func (w workload) writes() bool { return !w.reads }

// outcome is what the measured part of a job has done.
type outcome struct {
	ops     float64
	longest time.Duration // of any operation; 0 if unknown
}

func outcomeOf(r work.StreamResult) outcome {
	o := outcome{longest: r.Longest}
	for _, count := range r.Counts {
		o.ops += float64(count)
	}
	return o
}

// timer measures a function.
type timer func(func() (outcome, error)) error

// job is what a workload does. The export is mounted afresh for each step.
type job interface {
	prepare(context.Context, *turn) error
	// run passes the part to measure to timed, and returns a check of what that part has stored.
	run(ctx context.Context, t *turn, timed timer) (check func() error, err error)
}

const (
	smallFiles  = 50 // to extract and clone
	treeFiles   = 480
	webRequests = 1500
	sources     = 8
	largeMiB    = 320 // more than a checkpoint's worth
)

var (
	newImage = fmt.Sprintf("[ -e $dir/image ] || dd if=/dev/zero of=$dir/image bs=1M count=%d conv=fsync",
		work.ImageBytes>>20)
	newMaildir = "for d in $dirs; do mkdir -p $d/tmp $d/new; done"
)

var (
	readTree = script{
		setup: "tree",
		work:  "cd tree; find . -type f -exec cksum {} + >/tmp/got; echo $tree",
		check: "cd /tmp/tree; find . -type f -exec cksum {} + | sort >/tmp/want; sort /tmp/got | cmp /tmp/want",
	}
	webRoot = script{
		setup: "tree",
		work:  fmt.Sprintf("cd tree; xargs cat </tmp/requests >/tmp/got; echo %d", webRequests),
		check: "cd /tmp/tree; xargs cat </tmp/requests | cmp /tmp/got",
	}
)

var workloads = []workload{
	{name: "untar", unit: "files", needs: []string{"tar"}, setsAttributes: true, job: script{
		work: "repeat tar xf /tmp/small.tar --one-top-level=untar", check: "diff -r /tmp/small untar1",
	}},
	{name: "git-clone", unit: "files", needs: []string{"git"}, setsAttributes: true, job: script{
		setup: "git clone -q file:///tmp/small.git /tmp/warm", work: "repeat git clone -q file:///tmp/small.git clone",
		check: "git -C clone1 fsck --strict; diff -r -x .git /tmp/small clone1",
	}},
	{name: "maildir", unit: "messages", job: stream{kind: work.StreamMail, workers: 1, setup: newMaildir}},
	{name: "pgbench", unit: "transactions", needs: []string{"pgbench", "pg_ctlcluster", "setpriv"}, job: script{
		setup: "pg_move", start: "pg_start; cat /tmp/pg/pg_tblspc/*/*/*/* >/dev/null; pg pgbench -n -S -t 1",
		work: `pg pgbench -n -N -c 4 -M prepared -T $seconds >/tmp/got
			sed -n 's/.*actually processed: //p' /tmp/got | tee /tmp/transactions`,
		stop: "pg pg_ctl -s stop -m immediate",
		check: `pg_start
			pg psql -Atc 'select count(*) from pgbench_history ` +
			`having sum(delta) = (select sum(abalance) from pgbench_accounts)' >/tmp/got
			pg pg_ctl -s stop -m immediate; diff /tmp/transactions /tmp/got`,
	}},
	{name: "image-read", unit: "reads", reads: true, job: stream{kind: work.StreamRead, workers: 8, setup: newImage}},
	{name: "vm-image", unit: "writes", job: stream{kind: work.StreamImage, workers: 8, setup: newImage}},
	{name: "create-16", unit: "files", clients: 16, job: stream{kind: work.StreamCreate, workers: 16, apart: true}},
	{name: "sync-16", unit: "writes", clients: 16, job: stream{kind: work.StreamSync, workers: 16, apart: true}},
	{name: "large-write", unit: "MiB", job: large{}},
	{name: "beside-large", unit: "writes", clients: 2, job: beside{}},
	// This depends on the guest's CPU time and does not repeat, so no profile has it by default.
	{name: "large-read", unit: "MiB", reads: true, job: large{read: true}},
	{name: "git-status", unit: "files", reads: true, needs: []string{"git"}, job: script{
		// The pause and the first status let git trust the times in its index.
		setup: "git clone -q file:///tmp/small.git; echo >small/new; sleep 1; git -C small status",
		work:  "git -C small status --porcelain >/tmp/got; echo $files", check: "echo '?? new' | cmp /tmp/got",
	}},
	{name: "build", unit: "sources", reads: true, needs: []string{"make", "cc"}, job: script{
		setup: "tree; cp -r /tmp/build .; cc -o /tmp/warm-cc /tmp/build/warm.c",
		work:  fmt.Sprintf("make -s -C build; echo %d", sources),
		check: "build/program",
	}},
	{name: "scatter", unit: "writes", job: scatter},
	{name: "checkpoint", unit: "stops", onlyHoldfast: true, job: checkpoint{}},
	{name: "list-cold", unit: "files", reads: true, job: coldListing{}},
	// These come last, because they leave the server's clock ahead of the client's.
	{name: "read-tree", unit: "files", reads: true, job: aged{readTree}},
	{name: "web-root", unit: "requests", reads: true, job: aged{webRoot}},
}

// functions are available to all scripts. repeat appends 1, 2 and so on to a command that creates
// the small files, until the time is over. PostgreSQL has its log and the benchmark's tables in the
// export. Its catalogs stay on the client, because copying them would take most of the time.
const functions = `
tree() { [ -d tree ] || { mkdir tree; ls -d /tmp/tree/* | xargs -P 16 -n 1 cp -r -t tree; }; }
repeat() {
	n=0 end=$(($(date +%s) + seconds))
	while [ $n = 0 ] || [ $(date +%s) -lt $end ]; do n=$((n + 1)); $*$n; done
	echo $((n * files))
}
pg() {
	setpriv --reuid 65534 --regid 65534 --clear-groups env PATH=$(ls -dv /usr/lib/postgresql/*/bin | tail -n 1) \
		PGDATA=${PGDATA:-/tmp/pg} PGHOST=${PGHOST:-/tmp} PGDATABASE=postgres "$@"
}
pg_start() { pg pg_ctl -s -w -t 120 -l /tmp/pg/log start || { cat /tmp/pg/log; false; }; }
pg_move() { for dir in /tmp/pg/pg_wal /tmp/pg/pg_tblspc/*; do mv $dir .; ln -s $PWD/${dir##*/} $dir; done; }`

// script is a job of shell scripts. work prints the number of its operations, and start and stop
// run around it on the same mount.
type script struct{ setup, start, work, stop, check string }

func (s script) prepare(ctx context.Context, t *turn) error {
	_, err := t.shell(ctx, s.setup)
	return err
}

func (s script) run(ctx context.Context, t *turn, timed timer) (func() error, error) {
	if _, err := t.shell(ctx, s.start); err != nil {
		return nil, err
	}

	err := timed(func() (outcome, error) {
		out, err := t.shell(ctx, s.work)
		if err != nil {
			return outcome{}, err
		}
		ops, err := strconv.ParseFloat(strings.TrimSpace(out), 64)
		return outcome{ops: ops}, err
	})
	if err == nil {
		_, err = t.shell(ctx, s.stop)
	}

	check := func() error {
		_, err := t.shell(ctx, s.check)
		return err
	}
	return check, err
}

// aged is a job whose files were written hours ago. Holdfast's `delegations: old` covers only such
// files, while the other servers ignore their age.
type aged struct{ job }

// prepare advances the nodes' clocks instead of waiting.
func (a aged) prepare(ctx context.Context, t *turn) error {
	if err := a.job.prepare(ctx, t); err != nil {
		return err
	}
	if t.server.binary == "" {
		return nil
	}

	t.clockAhead += 2 * time.Hour
	return lab.SetProgramClock(filepath.Join(t.lab.Dir, "holdfast"), t.clockAhead)
}

// stream is a job whose workers repeat an operation for the turn's duration.
type stream struct {
	kind       work.StreamKind
	workers    int
	series     int    // see work.StreamArgs
	imageBytes int64  // likewise
	apart      bool   // each worker has its own client and directory
	setup      string // a script that prepares $dirs, or the first of them, $dir
}

// dirs returns the workers' directories, either on their own mounts or on the first.
func (s stream) dirs(ownMounts bool) []string {
	dirs := slices.Repeat([]string{"/mnt/1/" + string(s.kind)}, s.workers)
	for i := range dirs {
		if s.apart && ownMounts {
			dirs[i] = fmt.Sprintf("/mnt/%d/%s%d", i+1, s.kind, i)
		} else if s.apart {
			dirs[i] += strconv.Itoa(i)
		}
	}
	return dirs
}

func (s stream) prepare(ctx context.Context, t *turn) error {
	dirs := s.dirs(false /* ownMounts */)
	setup := fmt.Sprintf("dirs='%s' dir=%s; mkdir -p $dirs\n%s", strings.Join(dirs, " "), dirs[0], s.setup)
	_, err := t.shell(ctx, setup)
	return err
}

func (s stream) run(ctx context.Context, t *turn, timed timer) (func() error, error) {
	guest := t.client.Guest()
	dirs := s.dirs(true /* ownMounts */)
	args := work.StreamArgs{Kind: s.kind, Dirs: onHost(dirs...), Duration: t.duration(), Series: s.series}
	args.ImageBytes = s.imageBytes
	if s.kind == work.StreamRead && t.Duration == 0 {
		args.Duration = shortRun
	}

	var result work.StreamResult
	err := timed(func() (outcome, error) {
		err := guest.Run(ctx, "stream", args, &result)
		return outcomeOf(result), err
	})

	if s.kind == work.StreamRead { // it has stored nothing
		return func() error { return nil }, err
	}
	dirs = s.dirs(false /* ownMounts */)
	args.Dirs = onHost(dirs...)
	args.Counts = result.Counts
	return func() error { return guest.Run(ctx, "check-stream", args, nil) }, err
}

// onHost translates the paths that scripts use into those of the guest's agent.
func onHost(dirs ...string) []string {
	for i := range dirs {
		dirs[i] = work.HostDir + dirs[i]
	}
	return dirs
}

// large is a job that writes or reads one large file.
type large struct{ read bool }

func (large) task(ctx context.Context, t *turn, name, dir string) error {
	args := work.StreamArgs{Kind: work.StreamLarge, Dirs: onHost(dir), Counts: []int{largeMiB}}
	return t.client.Guest().Run(ctx, name, args, nil)
}

// prepare writes the file that is to be read, unless an earlier workload has left it.
func (l large) prepare(ctx context.Context, t *turn) error {
	existing, err := t.shell(ctx, "find . -maxdepth 1 -name 'large*'")
	if err != nil {
		return err
	}
	if !l.read || existing != "" {
		return nil
	}
	return l.task(ctx, t, "stream", "/mnt/1")
}

func (l large) run(ctx context.Context, t *turn, timed timer) (func() error, error) {
	write := func() error { return l.task(ctx, t, "stream", "/mnt/1") }
	read := func() error { return l.task(ctx, t, "check-stream", "/mnt/1") }

	measured, check := write, read
	if l.read {
		// Reading is its own check.
		measured = read
		check = func() error { return nil }
	}

	err := timed(func() (outcome, error) {
		err := measured()
		return outcome{ops: largeMiB}, err
	})
	return check, err
}

// beside is a job that appends small blocks with O_SYNC while another client writes a large file.
type beside struct{}

func (beside) prepare(ctx context.Context, t *turn) error {
	_, err := t.shell(ctx, "mkdir beside")
	return err
}

func (beside) run(ctx context.Context, t *turn, timed timer) (func() error, error) {
	guest := t.client.Guest()
	small := work.StreamArgs{Kind: work.StreamSync, Dirs: onHost("/mnt/1/beside")}
	var result work.StreamResult

	var other errgroup.Group
	other.Go(func() error { return large{}.task(ctx, t, "stream", "/mnt/2/beside") })

	// The small writer ends before the fastest server can have stored the large file.
	bytesPerSecond := cmp.Or(t.profile.disk.BytesPerSecond, 1e9)
	small.Duration = time.Duration(largeMiB<<20) * time.Second / time.Duration(bytesPerSecond)
	err := timed(func() (outcome, error) {
		err := guest.Run(ctx, "stream", small, &result)
		return outcomeOf(result), err
	})
	otherErr := other.Wait()

	small.Counts = result.Counts
	check := func() error { return guest.Run(ctx, "check-stream", small, nil) }
	return check, errors.Join(err, otherErr)
}

// The scripts that prepare inputs on the host, where that is much faster than in a guest.
const (
	gitInput = `export GIT_CONFIG_GLOBAL=/dev/null GIT_DIR=$PWD/small.git; git init -q --bare
git -C small --work-tree . add .; ` +
		`git --work-tree small -c user.name=bench -c user.email=bench@example.com commit -qm all`
	pgInput = `install -d -o 65534 pg; export PGDATA=$PWD/pg PGHOST=$PWD/pg
pg initdb --no-sync --no-locale
printf '%s\n' "listen_addresses = ''" 'shared_buffers = 32MB' 'dynamic_shared_memory_type = sysv' 'autovacuum = off' \
	'allow_in_place_tablespaces = on' "unix_socket_directories = '/tmp'" >>pg/postgresql.conf
pg pg_ctl -w -l pg/log -o "-k $PGHOST" start
trap 'pg pg_ctl -w stop' EXIT
pg psql -c "create tablespace export location ''"
pg pgbench -i --tablespace export --index-tablespace export`
)

// inputFiles returns the contents of the workloads' files by name: two trees of headers, a list of
// web requests for them, and a program that includes them.
func inputFiles() map[string]string {
	files := map[string]string{}
	random := rand.New(rand.NewPCG(1, 1))
	header := func(i int) string { return fmt.Sprintf("d%d/%d.h", i%16, i) }
	for i := range treeFiles {
		text := fmt.Sprintf("int f%d(void); /* %*s */\n", i, random.IntN(8000), "")
		files["tree/"+header(i)] = text
		if i < smallFiles {
			files[fmt.Sprintf("small/d%d/%d.h", i/20, i)] = text
		}
	}

	popular := rand.NewZipf(random, 1.1, 4, treeFiles-1)
	for range webRequests {
		files["requests"] += header(int(popular.Uint64())) + "\n"
	}

	for i := range sources {
		name := fmt.Sprintf("build/s%d.c", i)
		for h := range 50 {
			files[name] += fmt.Sprintf("#include \"../tree/%s\"\n", header(h))
		}
		if i == 0 {
			files[name] += fmt.Sprintf("int f0(void) { return 0; }\nint main(void) { return f%d() != %[1]d; }\n",
				sources-1)
		} else {
			files[name] += fmt.Sprintf("int f%d(void) { return f%d() + 1; }\n", i, i-1)
		}
	}
	files["build/warm.c"] = "int main(void) { return 0; }\n"
	files["build/Makefile"] = "program: $(patsubst %.c,%.o,$(wildcard s*.c))\n\t$(CC) -o $@ $^\n"
	return files
}

// writeInputs creates the files that the workloads expect in /tmp, in the new directory root and in
// inputs.tar beside it.
func writeInputs(ctx context.Context, root string, chosen []workload) error {
	for name, text := range inputFiles() {
		name = filepath.Join(root, name)
		if err := os.MkdirAll(filepath.Dir(name), 0o755); err != nil {
			return err
		}
		if err := os.WriteFile(name, []byte(text), 0o644); err != nil {
			return err
		}
	}

	commands := functions + "\nchmod 755 ..; tar cf small.tar -C small .\n"
	for program, input := range map[string]string{"git": gitInput, "pgbench": pgInput} {
		if slices.ContainsFunc(chosen, func(w workload) bool { return slices.Contains(w.needs, program) }) {
			commands += "(" + input + ")\n"
		}
	}

	cmd := exec.CommandContext(ctx, "sh", "-ec", commands+"tar cf ../inputs.tar *")
	cmd.Dir = root
	if out, err := cmd.CombinedOutput(); err != nil {
		return fmt.Errorf("%w\n%s", err, out)
	}
	return nil
}
