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
	{"new-servers", []string{"docs/how-to/replace-the-servers.md"}},
	{"moving", []string{"docs/how-to/move-to-another-network.md"}},
	{"groups", []string{"docs/how-to/use-failover-groups.md"}},
	{"disks", []string{"docs/how-to/get-more-space.md", "docs/how-to/replace-a-dead-disk.md"}},
	{"keys", []string{"docs/how-to/replace-the-keys.md"}},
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
	inBlock := false
	blockKind := ""
	lines := strings.Split(text, "\n")
	for i := 0; i < len(lines); i++ {
		line := lines[i]
		if match := fence.FindStringSubmatch(line); match != nil {
			blockKind = match[1]
			inBlock = !inBlock
			continue
		}
		if !inBlock {
			if match := directive.FindStringSubmatch(line); match != nil {
				all = append(all, step{file: file, line: i + 1, directive: match[1]})
			}
			continue
		}

		match := prompt.FindStringSubmatch(line)
		if match == nil {
			continue
		}
		if blockKind != "console" {
			return nil, fmt.Errorf(
				"%s:%d: a command with a prompt in a block of the kind %q, which is not run: make it console",
				file, i+1, blockKind)
		}

		command, used := completeCommand(match[2], lines[i+1:])
		command, code := cutExitCode(command)
		all = append(all, step{file: file, line: i + 1, machine: match[1], command: command, code: code})
		i += used
	}

	if inBlock {
		return nil, fmt.Errorf("%s: a fenced block does not end", file)
	}
	return all, nil
}

// completeCommand adds a command's here-document or its continuation lines to its first line. It
// also returns how many of the following lines it has used.
func completeCommand(first string, following []string) (command string, used int) {
	command = first
	if end := hereDocument(first); end != "" {
		for i, line := range following {
			command += "\n" + line
			if line == end {
				return command, i + 1
			}
		}
		return command, len(following)
	}

	for i, line := range following {
		start, continues := strings.CutSuffix(command, "\\")
		if !continues {
			return command, i
		}
		command = start + strings.TrimSpace(line)
	}
	return command, len(following)
}

// cutExitCode splits off the comment "# exit code N". Without one, the code is 0.
func cutExitCode(line string) (command string, code int) {
	match := exitCode.FindStringSubmatch(line)
	if match == nil {
		return line, 0
	}
	code, _ = strconv.Atoi(match[1])
	return strings.TrimSuffix(line, match[0]), code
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
		hidden := name != "." && strings.HasPrefix(name, ".")
		switch {
		case err != nil:
			return err
		case entry.IsDir() && (name == "dist" || hidden):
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
		for _, match := range link.FindAllStringSubmatch(text, -1) {
			if strings.Contains(match[1], "://") {
				continue
			}

			path, section, _ := strings.Cut(match[1], "#")
			target := filepath.Join(filepath.Dir(name), path)
			if path == "" {
				target = name
			}
			if _, err := os.Stat(filepath.Join(root, target)); err != nil {
				t.Errorf("%s: %s: %v", name, match[1], err.(*fs.PathError).Err)
			} else if section != "" && !anchors[target][section] {
				t.Errorf("%s: %s: there is no such section", name, match[1])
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
		for _, match := range mention.FindAllStringSubmatch(text, -1) {
			count++
			command := cli.Command("test")
			words := strings.Fields(match[1])[1:]
			found, _, err := command.Find(words)
			if err != nil || found == command {
				t.Errorf("%s: %s: there is no such command (%v)", name, match[1], err)
				continue
			}

			for _, word := range words {
				flag, long := strings.CutPrefix(word, "--")
				flag, _, _ = strings.Cut(flag, "=")
				if long && found.Flags().Lookup(flag) == nil && found.InheritedFlags().Lookup(flag) == nil {
					t.Errorf("%s: %s: there is no flag --%s", name, match[1], flag)
				}
			}
		}
	}

	if count == 0 {
		t.Error("found no mention of a command in the pages, want some")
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
	punctuation := regexp.MustCompile(`[^a-z0-9 _-]`)
	words := punctuation.ReplaceAllString(strings.ToLower(heading), "")
	return strings.ReplaceAll(words, " ", "-")
}

// TestSteps checks how commands are extracted.
func TestSteps(t *testing.T) {
	const text = "<!-- book: lose c -->\n" +
		"```console\n" +
		"a# one \\\n    two\noutput\n" +
		"b# three # exit code 3\n" +
		"c# cat <<EOF\nx# not a command\nEOF\n" +
		"c# four\n" +
		"```\n" +
		"```text\nfive\n```\n"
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
		t.Errorf("steps: got %#v, want %#v", got, want)
	}

	for _, bad := range []string{"```sh\na# one\n```\n", "```console\n"} {
		if _, err := steps("f", bad); err == nil {
			t.Errorf("%q is accepted, want an error", bad)
		}
	}
}
