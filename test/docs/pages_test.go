package docs

import (
	"io/fs"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"testing"

	"holdfast"
	"holdfast/internal/cli"
	"holdfast/test/manual"
)

const root = "../.."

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

// pagesWithCommands returns the pages whose commands this package runs, in the order of their
// names. It leaves out those that name a test in the lab.
func pagesWithCommands(t *testing.T) []string {
	t.Helper()
	var pages []string
	for page, text := range documents(t) {
		steps, err := manual.Parse(page, text)
		if err != nil {
			t.Error(err)
		}
		if len(steps) > 0 && !strings.HasPrefix(steps[0].Directive, "lab ") {
			pages = append(pages, page)
		}
	}
	slices.Sort(pages)
	return pages
}

// TestCommandsParse checks the form of all commands, which only the nightly tests run.
func TestCommandsParse(t *testing.T) {
	if len(pagesWithCommands(t)) == 0 {
		t.Error("found no page with commands, want some")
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

// TestGuideStandsAlone keeps the guide what its reader was promised: all that the owner of three
// nodes needs, in an evening. What fewer readers need belongs in another part.
func TestGuideStandsAlone(t *testing.T) {
	const eveningWords = 22_000
	otherProduct := regexp.MustCompile(`(?i)failover[ -]group|holdfast group|\bfenc(e|ing)|\bpairs?\b|pacemaker|drbd`)
	directive := regexp.MustCompile(`<!--.*-->`)

	words := 0
	for name, text := range documents(t) {
		if !strings.HasPrefix(name, "docs/guide/") {
			continue
		}

		visible := strings.Fields(directive.ReplaceAllString(text, ""))
		words += len(visible)
		if found := otherProduct.FindString(strings.Join(visible, " ")); found != "" {
			t.Errorf("%s mentions %q, which belongs in docs/failover-groups", name, found)
		}
	}

	if words == 0 || words > eveningWords {
		t.Errorf("the guide has %d words, want at most %d: say less, or move a topic to docs/how-to",
			words, eveningWords)
	}
}

// TestReleaseNumber checks the other places that name the release of this source.
func TestReleaseNumber(t *testing.T) {
	release, _, unreleased := strings.Cut(holdfast.Release, "~")
	changes := "\n## " + release + "\n"
	if unreleased {
		changes = "\n## Unreleased\n"
	}

	for file, want := range map[string]string{
		"CHANGELOG.md":                    changes,
		"deploy/helm/holdfast/Chart.yaml": "\nversion: " + release + "\nappVersion: " + release + "\n",
		"deploy/ansible/inventory.yaml":   "holdfast_" + release + "_",
	} {
		text, err := os.ReadFile(filepath.Join(root, file))
		if err != nil {
			t.Fatal(err)
		}
		if !strings.Contains(string(text), want) {
			t.Errorf("%s lacks %q, although holdfast.go names release %s", file, want, holdfast.Release)
		}
	}
}

// TestExamples checks that the examples that no program reads match the pages, whose commands are
// tested.
func TestExamples(t *testing.T) {
	all := documents(t)
	for name, page := range map[string]string{
		"haproxy.cfg": "docs/clouds/use-a-load-balancer.md",
		"fstab":       "docs/guide/mount.md",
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
			command.InitDefaultHelpCmd()
			words := strings.Fields(match[1])[1:]
			found, _, err := command.Find(words)
			if err != nil || found == command {
				t.Errorf("%s: %s: there is no such command (%v)", name, match[1], err)
				continue
			}

			found.InitDefaultHelpFlag()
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
