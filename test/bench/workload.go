package bench

import (
	"context"
	"fmt"
	"math/rand/v2"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strconv"
	"strings"

	"holdfast/test/lab/work"
)

// workload is a row of the table. It does not depend on other workloads.
type workload struct {
	name, unit string
	needs      []string // programs
	clients    int      // 0 means 1
	job
}

// job is what a workload does. The export is mounted afresh for each step.
type job interface {
	prepare(context.Context, *turn) error
	// run passes the part to measure to timed, and returns a check of what that part has stored.
	run(ctx context.Context, t *turn, timed func(func() (ops float64, err error)) error) (check func() error, err error)
}

const (
	webRequests = 1500
	sources     = 8
	largeMiB    = 128
)

var workloads = []workload{
	{name: "untar", unit: "files", needs: []string{"tar"}, job: script{
		work: "mkdir untar; tar xf /tmp/small.tar -C untar; echo $files", check: "diff -r /tmp/small untar",
	}},
	{name: "read-tree", unit: "files", job: script{
		setup: "tree", work: "cd tree; find . -type f -exec cksum {} + >/tmp/got; echo $tree",
		check: "cd /tmp/tree; find . -type f -exec cksum {} + | sort >/tmp/want; sort /tmp/got | cmp /tmp/want",
	}},
	{name: "web-root", unit: "requests", job: script{
		setup: "tree", work: fmt.Sprintf("cd tree; xargs cat </tmp/requests >/tmp/got; echo %d", webRequests),
		check: "cd /tmp/tree; xargs cat </tmp/requests | cmp /tmp/got",
	}},
	{name: "git-clone", unit: "files", needs: []string{"git"}, job: script{
		setup: "git clone -q file:///tmp/small.git /tmp/warm", work: "clone; echo $files",
		check: "git -C clone fsck --strict; diff -r -x .git /tmp/small clone",
	}},
	{name: "git-status", unit: "files", needs: []string{"git"}, job: script{
		setup: "clone; echo >clone/new; sleep 1; git -C clone status", // lets git trust the times in its index
		work:  "git -C clone status --porcelain >/tmp/got; echo $files", check: "echo '?? new' | cmp /tmp/got",
	}},
	{name: "build", unit: "sources", needs: []string{"make", "cc"}, job: script{
		setup: "tree; cp -r /tmp/build .; cc -o /tmp/warm-cc /tmp/build/warm.c", work: fmt.Sprintf("make -s -C build; echo %d", sources),
		check: "build/program",
	}},
	{name: "maildir", unit: "messages", job: stream{kind: work.StreamMail, workers: 1, setup: "mkdir $dir/tmp $dir/new"}},
	{name: "pgbench", unit: "transactions", needs: []string{"pgbench", "pg_ctlcluster", "setpriv"}, job: script{
		setup: "pg_move", start: "pg_start; cat /tmp/pg/pg_tblspc/*/*/*/* >/dev/null; pg pgbench -n -S -t 1",
		work: `pg pgbench -n -N -c 4 -M prepared -T $seconds >/tmp/got
			sed -n 's/.*actually processed: //p' /tmp/got | tee /tmp/transactions`, stop: "pg pg_ctl -s stop -m immediate",
		check: `pg_start
			pg psql -Atc 'select count(*) from pgbench_history having sum(delta) = (select sum(abalance) from pgbench_accounts)' >/tmp/got
			pg pg_ctl -s stop -m immediate; diff /tmp/transactions /tmp/got`,
	}},
	{name: "vm-image", unit: "writes", job: stream{
		kind: work.StreamImage, workers: 8, setup: fmt.Sprintf("dd if=/dev/zero of=$dir/image bs=1M count=%d conv=fsync", work.ImageBytes>>20),
	}},
	{name: "create-16", unit: "files", clients: 16, job: stream{kind: work.StreamCreate, workers: 16, apart: true}},
	{name: "sync-16", unit: "writes", clients: 16, job: stream{kind: work.StreamSync, workers: 16, apart: true}},
	{name: "large-write", unit: "MiB", job: large{}},
	{name: "large-read", unit: "MiB", job: large{read: true}},
}

// functions are available to all scripts. PostgreSQL has its log and the benchmark's tables in the
// export. Its catalogs stay on the client, because copying them would take most of the time.
const functions = `
tree() { [ -d tree ] || { mkdir tree; ls -d /tmp/tree/* | xargs -P 16 -n 1 cp -r -t tree; }; }
clone() { [ -d clone ] || git clone -q file:///tmp/small.git clone; }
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

func (s script) run(ctx context.Context, t *turn, timed func(func() (float64, error)) error) (func() error, error) {
	if _, err := t.shell(ctx, s.start); err != nil {
		return nil, err
	}
	err := timed(func() (float64, error) {
		out, err := t.shell(ctx, s.work)
		if err != nil {
			return 0, err
		}
		return strconv.ParseFloat(strings.TrimSpace(out), 64)
	})
	if err == nil {
		_, err = t.shell(ctx, s.stop)
	}
	return func() error { _, err := t.shell(ctx, s.check); return err }, err
}

// stream is a job whose workers repeat an operation for Options.Duration.
type stream struct {
	kind    work.StreamKind
	workers int
	apart   bool   // each worker has its own client and directory
	setup   string // a script that prepares $dir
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
	dirs := s.dirs(false)
	_, err := t.shell(ctx, fmt.Sprintf("mkdir -p %s; dir=%s\n%s", strings.Join(dirs, " "), dirs[0], s.setup))
	return err
}

func (s stream) run(ctx context.Context, t *turn, timed func(func() (float64, error)) error) (func() error, error) {
	g, done := t.client.Guest(), work.StreamArgs{Kind: s.kind, Dirs: onHost(s.dirs(false)...)}
	err := timed(func() (ops float64, err error) {
		err = g.Run(ctx, "stream", work.StreamArgs{Kind: s.kind, Dirs: onHost(s.dirs(true)...), Duration: t.Duration}, &done.Counts)
		for _, count := range done.Counts {
			ops += float64(count)
		}
		return ops, err
	})
	return func() error { return g.Run(ctx, "check-stream", done, nil) }, err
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

func (large) task(ctx context.Context, t *turn, name string) error {
	return t.client.Guest().Run(ctx, name, work.StreamArgs{Kind: work.StreamLarge, Dirs: onHost("/mnt/1"), Counts: []int{largeMiB}}, nil)
}

func (l large) prepare(ctx context.Context, t *turn) error {
	out, err := t.shell(ctx, "find . -maxdepth 1 -name 'large*'")
	if err != nil || !l.read || out != "" {
		return err
	}
	return l.task(ctx, t, "stream")
}

func (l large) run(ctx context.Context, t *turn, timed func(func() (float64, error)) error) (func() error, error) {
	check := func() error { return l.task(ctx, t, "check-stream") }
	if l.read { // reading is its own check
		return func() error { return nil }, timed(func() (float64, error) { return largeMiB, check() })
	}
	return check, timed(func() (float64, error) { return largeMiB, l.task(ctx, t, "stream") })
}

// The scripts that prepare inputs on the host, where that is much faster than in a guest.
const (
	gitInput = `export GIT_CONFIG_GLOBAL=/dev/null GIT_DIR=$PWD/small.git; git init -q --bare
git -C small --work-tree . add .; git --work-tree small -c user.name=bench -c user.email=bench@example.com commit -qm all`
	pgInput = `install -d -o 65534 pg; export PGDATA=$PWD/pg PGHOST=$PWD/pg
pg initdb --no-sync --no-locale
printf '%s\n' "listen_addresses = ''" 'shared_buffers = 32MB' 'dynamic_shared_memory_type = sysv' 'autovacuum = off' \
	'allow_in_place_tablespaces = on' "unix_socket_directories = '/tmp'" >>pg/postgresql.conf
pg pg_ctl -w -l pg/log -o "-k $PGHOST" start
trap 'pg pg_ctl -w stop' EXIT
pg psql -c "create tablespace export location ''"
pg pgbench -i --tablespace export --index-tablespace export`
)

// writeInputs creates inputs.tar in dir, which holds the files that the workloads expect in /tmp.
func writeInputs(ctx context.Context, dir string, p profile, ws []workload) error {
	root := filepath.Join(dir, p.name)
	files, random := map[string]string{}, rand.New(rand.NewPCG(1, 1))
	header := func(i int) string { return fmt.Sprintf("d%d/%d.h", i%16, i) }
	for i := range p.tree {
		text := fmt.Sprintf("int f%d(void); /* %*s */\n", i, random.IntN(8000), "")
		files["tree/"+header(i)] = text
		if i < p.files {
			files[fmt.Sprintf("small/d%d/%d.h", i/20, i)] = text
		}
	}
	popular := rand.NewZipf(random, 1.1, 4, uint64(p.tree-1))
	for range webRequests {
		files["requests"] += header(int(popular.Uint64())) + "\n"
	}
	for i := range sources {
		name := fmt.Sprintf("build/s%d.c", i)
		for h := range 50 {
			files[name] += fmt.Sprintf("#include \"../tree/%s\"\n", header(h))
		}
		if i == 0 {
			files[name] += fmt.Sprintf("int f0(void) { return 0; }\nint main(void) { return f%d() != %[1]d; }\n", sources-1)
		} else {
			files[name] += fmt.Sprintf("int f%d(void) { return f%d() + 1; }\n", i, i-1)
		}
	}
	files["build/warm.c"] = "int main(void) { return 0; }\n"
	files["build/Makefile"] = "program: $(patsubst %.c,%.o,$(wildcard s*.c))\n\t$(CC) -o $@ $^\n"
	for name, text := range files {
		name = filepath.Join(root, name)
		if err := os.MkdirAll(filepath.Dir(name), 0o755); err != nil {
			return err
		}
		if err := os.WriteFile(name, []byte(text), 0o644); err != nil {
			return err
		}
	}
	text := functions + "\nchmod 755 ..; tar cf small.tar -C small .\n"
	for program, input := range map[string]string{"git": gitInput, "pgbench": pgInput} {
		if slices.ContainsFunc(ws, func(w workload) bool { return slices.Contains(w.needs, program) }) {
			text += "(" + input + ")\n"
		}
	}
	cmd := exec.CommandContext(ctx, "sh", "-ec", text+"tar cf ../inputs.tar *")
	cmd.Dir = root
	if out, err := cmd.CombinedOutput(); err != nil {
		return fmt.Errorf("%w\n%s", err, out)
	}
	return nil
}
