package docs

import (
	"bytes"
	"context"
	"fmt"
	"io/fs"
	"net"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"strconv"
	"strings"
	"sync"
	"syscall"
	"testing"
	"time"

	"holdfast/internal/cli"
)

const root = "../.."

// scenarios lists the pages that contain commands. Each scenario starts on new machines, and each
// of its pages continues from the state that the previous page left.
var scenarios = []struct {
	name  string
	pages []string
}{
	{"tutorial", []string{"docs/tutorial.md"}},
	{"operations", []string{
		"docs/how-to/plan-a-cluster.md",
		"docs/how-to/install.md",
		"docs/how-to/form-a-cluster.md",
		"docs/how-to/manage-volumes.md",
		"docs/how-to/mount.md",
		"docs/how-to/use-snapshots.md",
		"docs/how-to/clone-an-export.md",
		"docs/how-to/set-quotas.md",
		"docs/how-to/release-locks.md",
		"docs/how-to/find-the-load.md",
		"docs/how-to/read-the-status.md",
		"docs/how-to/verify-data.md",
		"docs/how-to/maintain-a-node.md",
		"docs/how-to/upgrade.md",
		"docs/how-to/pause-failback.md",
		"docs/how-to/replace-a-node.md",
		"docs/how-to/recover.md",
		"docs/how-to/recover-with-a-witness.md",
		"docs/how-to/revoke-credentials.md",
		"docs/how-to/add-and-remove-nodes.md",
		"docs/how-to/back-up-and-restore.md",
		"docs/how-to/run-a-drill.md",
		"docs/how-to/review-a-failover.md",
		"docs/how-to/diagnose-a-machine.md",
		"docs/how-to/use-a-load-balancer.md",
		"docs/how-to/configure-with-a-file.md",
		"docs/how-to/administer-remotely.md",
		"docs/how-to/monitor.md",
		"docs/how-to/use-the-web-page.md",
		"docs/reference/data-directory.md",
		"docs/how-to/use-tls.md",
		"docs/how-to/adopt-files.md",
		"docs/how-to/migrate-an-nfs-server.md",
	}},
	{"groups", []string{
		"docs/how-to/create-a-failover-group.md",
		"docs/how-to/serve-a-volume-from-a-group.md",
	}},
	{"mirror", []string{"docs/how-to/mirror-an-export.md"}},
	{"cloud-addresses", []string{"docs/how-to/move-addresses-in-a-cloud.md"}},
	{"movable-disk", []string{"docs/how-to/serve-a-movable-disk.md"}},
	{"cloud-disk", []string{"docs/setups/cloud-disk.md"}},
	{"drbd-heartbeat", []string{"docs/setups/drbd-heartbeat.md"}},
	{"drbd-pacemaker", []string{"docs/setups/drbd-pacemaker.md"}},
	{"nas", []string{"docs/setups/nas.md"}},
	{"shared-disk", []string{"docs/setups/shared-disk.md"}},
}

// step is a command of the documentation, or a directive.
type step struct {
	file string
	line int

	machine string // where the command runs
	command string
	code    int  // expected exit code
	awaited bool // retry until the command exits with that code

	directive string
}

func (s *step) String() string {
	if s.directive != "" {
		return fmt.Sprintf("%s:%d: <!-- book: %s -->", s.file, s.line, s.directive)
	}
	return fmt.Sprintf("%s:%d: %s# %s", s.file, s.line, s.machine, s.command)
}

var (
	prompt    = regexp.MustCompile(`^([a-z]+)# (.*)$`)
	directive = regexp.MustCompile(`^<!-- book: (.*) -->$`)
	exitCode  = regexp.MustCompile(`\s+# exit code (\d+)$`)
	fence     = regexp.MustCompile("^ {0,3}```+\\s*(\\S*)")
)

// steps returns the commands and directives of a text.
func steps(file, text string) ([]step, error) {
	var all []step
	block, open := "", false
	lines := strings.Split(text, "\n")
	for i := 0; i < len(lines); i++ {
		line := lines[i]
		if m := fence.FindStringSubmatch(line); m != nil {
			block, open = m[1], !open
			continue
		}
		s := step{file: file, line: i + 1}
		switch m := prompt.FindStringSubmatch(line); {
		case !open:
			if d := directive.FindStringSubmatch(line); d != nil {
				s.directive = d[1]
				all = append(all, s)
			}
			continue
		case m == nil:
			continue
		case block != "console":
			return nil, fmt.Errorf("%s:%d: a command with a prompt in a block of the kind %q, which is not run: make it console", file, i+1, block)
		default:
			s.machine, s.command = m[1], m[2]
		}
		for end := hereDocument(s.command); i+1 < len(lines); {
			if cut, more := strings.CutSuffix(s.command, "\\"); more && end == "" {
				i++
				s.command = cut + strings.TrimSpace(lines[i])
				continue
			}
			if end == "" {
				break
			}
			i++
			s.command += "\n" + lines[i]
			if lines[i] == end {
				break
			}
		}
		if m := exitCode.FindStringSubmatch(s.command); m != nil {
			s.code, _ = strconv.Atoi(m[1])
			s.command = strings.TrimSuffix(s.command, m[0])
		}
		all = append(all, s)
	}
	if open {
		return nil, fmt.Errorf("%s: a fenced block does not end", file)
	}
	return all, nil
}

// hereDocument returns the word that ends the here-document of a command, or "".
func hereDocument(command string) string {
	if m := regexp.MustCompile(`<<'?([A-Z]+)'?`).FindStringSubmatch(command); m != nil {
		return m[1]
	}
	return ""
}

// book runs the documentation's commands.
type book struct {
	t    *testing.T
	dir  string
	bin  string
	site *site
	ln   net.Listener
	made int
	// slowMoves is set if a move waits for an agent.
	slowMoves bool
	// seen holds values that earlier commands printed and later commands need.
	seen map[string]string
	// vpc is nil unless the machines are EC2 instances.
	vpc *vpc
}

// secrets matches the values that the reader must copy from earlier output. Each key is the
// placeholder used in the documentation.
var secrets = map[string]*regexp.Regexp{
	"hf1-...": regexp.MustCompile(`--token (hf1-\S+)`),
	"SERIAL":  regexp.MustCompile(`holdfast cert revoke ([0-9a-f]+)`),
	"TOKEN":   regexp.MustCompile(`The token (\S+) can be used once`),
}

// fresh replaces all machines with new machines.
func (b *book) fresh() {
	b.t.Helper()
	b.close()
	b.made++
	b.site = newSite(b.t, filepath.Join(b.dir, fmt.Sprint(b.made)), b.bin)
	b.seen = map[string]string{}
	ln, err := net.Listen("unix", b.site.control())
	if err != nil {
		b.t.Fatal(err)
	}
	b.ln = ln
	go b.site.serveShims(ln)
}

func (b *book) close() {
	if b.vpc != nil {
		b.vpc.close()
		b.vpc = nil
	}
	if b.site != nil {
		b.ln.Close()
		b.site.close()
		b.site = nil
	}
}

// direct executes a directive, which describes something that happens without a command:
//
//	fresh           replace all machines
//	lose MACHINE    kill the machine's process
//	wipe MACHINE    also destroy its disks
//	form a b w      replace all machines, and form a cluster of these with the
//	volume main; w is a witness
//	files a DIR     create user files in a directory on a machine
//	on a COMMAND    run a command to set up a precondition or a fault
//	until a COMMAND wait until the command succeeds
//	nas DIR a b     mount the same storage at a directory on these machines
//	disk DEVICE a b attach a shared disk with an empty file system
//	aws VERB ...    act in a model of AWS; see (*book).aws
//	needs PROGRAM   skip the rest of the scenario if the program is missing
//	long            run the rest of the scenario only with LAB_LONG=1
//	lab TEST        the rest of the scenario needs separate kernels; see that test
//	in test/lab
func (b *book) direct(d string) error {
	words := strings.Fields(d)
	switch words[0] {
	case "aws":
		return b.aws(words[1], words[2:])
	case "disk":
		return b.disk(words[1], words[2:])
	case "nas":
		return b.nas(words[1], words[2:])
	case "on", "until":
		return b.run(&step{machine: words[1], command: strings.SplitN(d, " ", 3)[2], awaited: words[0] == "until"})
	case "needs":
		if _, err := exec.LookPath(words[1]); err != nil {
			b.t.Skipf("the rest is not typed: %v", err)
		}
		return nil
	case "long":
		if os.Getenv("LAB_LONG") == "" {
			b.t.Skip("the rest takes long: set LAB_LONG=1")
		}
		return nil
	case "lab":
		b.t.Skipf("the rest needs kernels of its own: see %s in test/lab", words[1])
	case "fresh":
		b.fresh()
		return nil
	case "form":
		b.fresh()
		return b.form(words[1:])
	case "files":
		dir := words[2]
		code, out, err := b.runLine(b.site.machine(words[1]), "mkdir -m 1777 "+dir+" && cp -r /etc "+dir)
		if code != 0 {
			err = fmt.Errorf("make files: %s, %w", out, err)
		}
		return err
	}
	return b.site.change(b.site.machine(words[1]), words[0])
}

// nas mounts one directory on several machines.
func (b *book) nas(at string, machines []string) error {
	line := fmt.Sprintf("mkdir -p %[1]s %[2]s && /bin/mount --bind %[1]s %[2]s", filepath.Join(b.site.dir, "nas"), at)
	for _, m := range machines {
		if err := b.run(&step{machine: m, command: line}); err != nil {
			return err
		}
	}
	return nil
}

// form creates a cluster.
func (b *book) form(machines []string) error {
	lines := []step{{machine: "a", command: "holdfast init --cluster office"}}
	for _, m := range machines[1:] {
		role := ""
		if m == "w" {
			role = " --role witness"
		}
		lines = append(lines, step{machine: "a", command: "holdfast node add" + role}, step{machine: m, command: "holdfast join 10.0.0.11:7420 --token hf1-..."})
	}
	lines = append(lines,
		step{machine: "a", command: "holdfast volume create main --address 10.0.0.50/24 --export /data --mode 0777 --client '10.0.0.0/24:rw'"},
		step{machine: "a", command: "holdfast status"})
	for i := range lines {
		if err := b.run(&lines[i]); err != nil {
			return fmt.Errorf("%s: %w", lines[i].command, err)
		}
	}
	return nil
}

// missingProgram returns a program that the command needs but this machine does not have, or "".
func (s *step) missingProgram() string {
	for program, marks := range map[string][]string{balancer: {"haproxy", addresses["lb"]}, "jq": {"| jq "}, "curl": {"curl "}} {
		if _, err := exec.LookPath(program); err == nil {
			continue
		}
		for _, m := range marks {
			if strings.Contains(s.command, m) {
				return program
			}
		}
	}
	return ""
}

// run runs a command. Like a real reader, it retries a read-only command for a while until the
// result matches the documentation.
func (b *book) run(s *step) error {
	line := s.command
	for name, value := range b.seen {
		line = strings.ReplaceAll(line, name, value)
	}
	m := b.site.machine(s.machine)
	words := strings.Fields(line)
	again := s.awaited || len(words) > 1 && words[0] == "holdfast" && (words[1] == "status" || words[1] == "check" || strings.HasPrefix(words[1], "--node")) || words[0] == "curl"
	for deadline := time.Now().Add(timeout); ; {
		code, out, err := b.runLine(m, line)
		if err == nil && (code == s.code || code == 3 && words[1] == "doctor") {
			for name, pattern := range secrets {
				if found := pattern.FindStringSubmatch(out); found != nil {
					b.seen[name] = found[1]
				}
			}
			if testing.Verbose() {
				b.t.Logf("%v\n%s", s, out)
			}
			if b.slowMoves {
				return nil
			}
			return checkDrillWaits(out)
		}
		if !again || err != nil || time.Now().After(deadline) {
			return fmt.Errorf("exit code %d instead of %d (%v):\n%s", code, s.code, err, out)
		}
		time.Sleep(100 * time.Millisecond) // polling interval
	}
}

// waited matches the client wait time in a drill's output.
var waited = regexp.MustCompile(`the client waited ([0-9]+) ms`)

// checkDrillWaits returns an error if a move in a drill's output kept the client waiting. Here the
// client runs on a node, and its connections must be woken like any others.
func checkDrillWaits(out string) error {
	for _, found := range waited.FindAllStringSubmatch(out, -1) {
		if ms, err := strconv.Atoi(found[1]); err != nil || ms > 3000 {
			return fmt.Errorf("a planned move took too long: %s", found[0])
		}
	}
	return nil
}

// runLine runs a command line in a shell. A command that runs indefinitely is interrupted once it
// has printed something.
func (b *book) runLine(m *machine, line string) (code int, out string, err error) {
	ctx, cancel := context.WithTimeout(context.Background(), 2*timeout)
	defer cancel()
	follows := strings.Contains(line, "--watch") || strings.Contains(line, "--follow")
	if follows {
		line = "exec " + line // otherwise the shell would be interrupted too
	}
	cmd := m.command(ctx, "sh", "-c", "cd /root || exit\n"+line)
	var text, progress bytes.Buffer
	cmd.Stdout, cmd.Stderr = &text, &text // one pipe
	if follows {
		// A second signal could arrive after the command has stopped handling them.
		cmd.Stdout = &interrupter{w: &text, f: sync.OnceFunc(func() { _ = syscall.Kill(-cmd.Process.Pid, syscall.SIGINT) })}
		cmd.Stderr = &progress
	}
	if err := cmd.Run(); err != nil && cmd.ProcessState == nil {
		return 0, "", err
	}
	return cmd.ProcessState.ExitCode(), text.String() + progress.String(), ctx.Err()
}

// interrupter calls f when something is written.
type interrupter struct {
	w *bytes.Buffer
	f func()
}

func (i *interrupter) Write(p []byte) (int, error) {
	defer i.f()
	return i.w.Write(p)
}

// TestCommands runs the commands of each scenario.
func TestCommands(t *testing.T) {
	if testing.Short() {
		t.Skip("forms clusters and operates them for a minute: not with -short")
	}
	if noNamespaces != nil {
		t.Skip(noNamespaces)
	}
	dir := t.TempDir()
	bin := filepath.Join(dir, "bin")
	if err := os.Mkdir(bin, 0o755); err != nil {
		t.Fatal(err)
	}
	build := exec.Command("go", "build", "-o", filepath.Join(bin, "holdfast"), "holdfast/cmd/holdfast")
	if out, err := build.CombinedOutput(); err != nil {
		t.Fatalf("build: %v\n%s", err, out)
	}
	self, err := os.Executable()
	if err != nil {
		t.Fatal(err)
	}
	for name := range shims {
		if err := os.Symlink(self, filepath.Join(bin, name)); err != nil {
			t.Fatal(err)
		}
	}
	texts := documents(t)
	for _, scenario := range scenarios {
		t.Run(scenario.name, func(t *testing.T) {
			var all []step
			for _, page := range scenario.pages {
				found, err := steps(page, texts[page])
				if err != nil {
					t.Fatal(err)
				}
				all = append(all, found...)
			}
			b := &book{t: t, dir: filepath.Join(dir, scenario.name), bin: bin}
			defer b.close()
			b.fresh()
			commands := 0
			for i := range all {
				s := &all[i]
				if lacks := s.missingProgram(); lacks != "" {
					t.Logf("%v: not tried, as there is no %s here", s, lacks)
					continue
				}
				start := time.Now()
				var err error
				if s.directive != "" {
					err = b.direct(s.directive)
				} else {
					commands++
					err = b.run(s)
				}
				if err != nil {
					t.Fatalf("%v: %v", s, err)
				}
				if took := time.Since(start); took > 3*time.Second {
					t.Logf("%v took %v", s, took.Round(time.Millisecond))
				}
			}
			if commands == 0 {
				t.Error("there is no command")
			}
			t.Logf("%d commands work", commands)
		})
	}
}

// documents returns the text of every Markdown file, keyed by its path from the repository root.
func documents(t *testing.T) map[string]string {
	t.Helper()
	all := map[string]string{}
	tree := os.DirFS(root)
	err := fs.WalkDir(tree, ".", func(name string, entry fs.DirEntry, err error) error {
		switch {
		case err != nil:
			return err
		case entry.IsDir() && (name == "dist" || name != "." && strings.HasPrefix(name, ".")):
			return fs.SkipDir // build output and tool state
		case filepath.Ext(name) != ".md":
			return nil
		}
		text, err := fs.ReadFile(tree, name)
		all[name] = string(text)
		return err
	})
	if err != nil {
		t.Fatal(err)
	}
	return all
}

// TestScenarios checks that the scenarios list exactly the pages that contain commands.
func TestScenarios(t *testing.T) {
	listed := map[string]bool{}
	for _, scenario := range scenarios {
		for _, page := range scenario.pages {
			listed[page] = true
		}
	}
	for page, text := range documents(t) {
		found, err := steps(page, text)
		if err != nil {
			t.Error(err)
		}
		if len(found) > 0 {
			if !listed[page] {
				t.Errorf("%s has commands but is in no scenario", page)
			}
			delete(listed, page)
		}
	}
	for page := range listed {
		t.Errorf("%s is in a scenario but is missing or has no commands", page)
	}
}

// TestIndex checks that docs/README.md links to every page under docs.
func TestIndex(t *testing.T) {
	all := documents(t)
	for name := range all {
		page, ok := strings.CutPrefix(name, "docs/")
		if ok && page != "README.md" && !strings.Contains(all["docs/README.md"], "]("+page+")") {
			t.Errorf("docs/README.md does not link to %s", page)
		}
	}
}

// TestLinks checks that the documentation's internal links resolve.
func TestLinks(t *testing.T) {
	link := regexp.MustCompile(`(?m)(?:\]\(|^\[\w+\]: )([^)\s]+)`)
	heading := regexp.MustCompile(`(?m)^#+ (.*)$`)
	anchors := map[string]map[string]bool{}
	all := documents(t)
	for name, text := range all {
		anchors[name] = map[string]bool{}
		for _, h := range heading.FindAllStringSubmatch(text, -1) {
			anchors[name][anchor(h[1])] = true
		}
	}
	for name, text := range all {
		for _, l := range link.FindAllStringSubmatch(text, -1) {
			if strings.Contains(l[1], "://") {
				continue
			}
			path, section, _ := strings.Cut(l[1], "#")
			target := filepath.Join(filepath.Dir(name), path)
			if path == "" {
				target = name
			}
			if _, err := os.Stat(filepath.Join(root, target)); err != nil {
				t.Errorf("%s: %s: %v", name, l[1], err.(*fs.PathError).Err)
			} else if section != "" && !anchors[target][section] {
				t.Errorf("%s: %s: there is no such section", name, l[1])
			}
		}
	}
}

// TestExamples checks that the examples that no program reads match the pages, whose commands are
// tested.
func TestExamples(t *testing.T) {
	all := documents(t)
	for name, page := range map[string]string{
		"haproxy.cfg": "docs/how-to/use-a-load-balancer.md",
		"fstab":       "docs/how-to/mount.md",
	} {
		text, err := os.ReadFile(filepath.Join(root, "examples", name))
		if err != nil {
			t.Fatal(err)
		}
		if len(text) == 0 || !strings.Contains(all[page], strings.TrimSpace(string(text))) {
			t.Errorf("examples/%s does not match %s", name, page)
		}
	}
}

// TestMentions checks that the commands and flags mentioned in prose exist.
func TestMentions(t *testing.T) {
	mention := regexp.MustCompile("`(holdfast [a-z][^`]*)`")
	count := 0
	for name, text := range documents(t) {
		for _, m := range mention.FindAllStringSubmatch(text, -1) {
			count++
			command := cli.Command("test")
			words := strings.Fields(m[1])[1:]
			found, _, err := command.Find(words)
			if err != nil || found == command {
				t.Errorf("%s: %s: there is no such command (%v)", name, m[1], err)
				continue
			}
			for _, w := range words {
				flag, long := strings.CutPrefix(w, "--")
				flag, _, _ = strings.Cut(flag, "=")
				if long && found.Flags().Lookup(flag) == nil && found.InheritedFlags().Lookup(flag) == nil {
					t.Errorf("%s: %s: there is no flag --%s", name, m[1], flag)
				}
			}
		}
	}
	if count == 0 {
		t.Error("no command is spoken of")
	}
}

// TestNamedTests checks that the tests cited in the documentation exist.
func TestNamedTests(t *testing.T) {
	exist := map[string]bool{}
	err := filepath.WalkDir(root, func(path string, _ fs.DirEntry, err error) error {
		if err != nil || !strings.HasSuffix(path, "_test.go") {
			return err
		}
		text, err := os.ReadFile(path)
		for _, m := range regexp.MustCompile(`(?m)^func (Test\w+)\(`).FindAllSubmatch(text, -1) {
			exist[string(m[1])] = true
		}
		return err
	})
	if err != nil {
		t.Fatal(err)
	}
	for name, text := range documents(t) {
		for _, m := range regexp.MustCompile("(?:`|book: lab )(Test[A-Z]\\w*)[` ]").FindAllStringSubmatch(text, -1) {
			if !exist[m[1]] {
				t.Errorf("%s: there is no %s", name, m[1])
			}
		}
	}
}

// anchor returns the link anchor for a heading.
func anchor(heading string) string {
	keep := regexp.MustCompile(`[^a-z0-9 _-]`)
	return strings.ReplaceAll(keep.ReplaceAllString(strings.ToLower(heading), ""), " ", "-")
}

// TestSteps checks how commands are extracted.
func TestSteps(t *testing.T) {
	const text = "<!-- book: lose c -->\n```console\na# one \\\n    two\noutput\nb# three # exit code 3\nc# cat <<EOF\nx# not a command\nEOF\nc# four\n```\n```text\nfive\n```\n"
	got, err := steps("f", text)
	if err != nil {
		t.Fatal(err)
	}
	want := []step{
		{file: "f", line: 1, directive: "lose c"},
		{file: "f", line: 3, machine: "a", command: "one two"},
		{file: "f", line: 6, machine: "b", command: "three", code: 3},
		{file: "f", line: 7, machine: "c", command: "cat <<EOF\nx# not a command\nEOF"},
		{file: "f", line: 10, machine: "c", command: "four"},
	}
	if fmt.Sprintf("%#v", got) != fmt.Sprintf("%#v", want) {
		t.Errorf("got %#v", got)
	}
	for _, bad := range []string{"```sh\na# one\n```\n", "```console\n"} {
		if _, err := steps("f", bad); err == nil {
			t.Errorf("%q is accepted", bad)
		}
	}
}
