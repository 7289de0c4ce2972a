package docs

import (
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"regexp"
	"strconv"
	"strings"
	"testing"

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
		"docs/how-to/form-a-cluster.md",
		"docs/how-to/manage-volumes.md",
		"docs/how-to/mount.md",
		"docs/how-to/use-snapshots.md",
		"docs/how-to/share-a-cluster.md",
		"docs/how-to/keep-an-audit-log.md",
		"docs/how-to/verify-data.md",
		"docs/how-to/recover.md",
		"docs/how-to/maintain-a-cluster.md",
		"docs/how-to/back-up-and-restore.md",
		"docs/how-to/run-a-drill.md",
		"docs/how-to/troubleshoot.md",
		"docs/how-to/use-a-load-balancer.md",
		"docs/how-to/monitor.md",
		"docs/how-to/administer-remotely.md",
		"docs/reference/data-directory.md",
		"docs/how-to/secure-exports.md",
		"docs/how-to/migrate-an-nfs-server.md",
	}},
	{"groups", []string{"docs/how-to/use-failover-groups.md"}},
	{"mirror", []string{"docs/how-to/mirror-an-export.md"}},
	{"cloud-addresses", []string{"docs/how-to/move-addresses-in-a-cloud.md"}},
	{"movable-disk", []string{"docs/how-to/serve-a-movable-disk.md"}},
	{"cloud-disk", []string{"docs/setups/cloud-disk.md"}},
	{"nas", []string{"docs/setups/nas.md"}},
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
			s.machine = m[1]
			s.command = m[2]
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

// documents returns the text of every Markdown file, keyed by its path from the repository root.
func documents(t *testing.T) map[string]string {
	t.Helper()
	all := map[string]string{}
	tree := os.DirFS(root)
	err := fs.WalkDir(tree, ".", func(name string, entry fs.DirEntry, err error) error {
		switch {
		case err != nil:
			return err
		case entry.IsDir() && (name == "dist" || (name != "." && strings.HasPrefix(name, "."))):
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
		if len(found) > 0 && !strings.HasPrefix(found[0].directive, "lab ") {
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
	link := regexp.MustCompile(`(?m)(?:\]\(|^\[\w+\]: )([^)\s"]+)`)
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
