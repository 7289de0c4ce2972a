package manual

import (
	"errors"
	"io/fs"
	"os"
	"path"
	"path/filepath"
	"regexp"
	"strings"
	"testing"

	"github.com/google/go-cmp/cmp"
)

func TestCutSection(t *testing.T) {
	const (
		first  = "## The `first`, or 1\n\n```sh\n# a comment\n```\n\n### Inner\n\n"
		second = "## Inner\n\ntext\n"
		page   = "# Title\n\n" + first + second
	)
	for name, want := range map[string]string{
		"":               page,
		"title":          page,
		"the-first-or-1": first,
		"inner":          "### Inner\n\n",
		"inner-1":        second,
		"a-comment":      "",
	} {
		if got, found := cutSection(page, name); got != want || found != (want != "") {
			t.Errorf("section %q: got %q and %t, want %q", name, got, found, want)
		}
	}
}

func TestNumberLinks(t *testing.T) {
	const page = "See [a\npage](../reference/limits.md#memory), [`this`](#part), [it again][label], " +
		"[code](../../go.mod) and [a site](https://example.com).\n" +
		"`all[1](2)` ![A write](../images/write.svg)\n" +
		"```\n[not](a-link)\n```\n" +
		"[label]: ../reference/limits.md#memory\n"
	const want = "See a\npage [1], `this` [2], it again [1], code [3] and a site [4].\n" +
		"`all[1](2)` (Picture: A write)\n" +
		"```\n[not](a-link)\n```\n"
	wantNotes := []string{
		"holdfast help reference/limits#memory",
		"holdfast help guide/mount#part",
		"go.mod in Holdfast's source",
		"https://example.com",
	}

	got, notes := numberLinks("docs/guide/mount.md", page, definitionsIn(page))
	if got != want {
		t.Errorf("got the text %q, want %q", got, want)
	}
	if diff := cmp.Diff(wantNotes, notes); diff != "" {
		t.Errorf("the notes differ (-want +got):\n%s", diff)
	}
}

// TestTextLinks follows every link of every page, as in a terminal.
func TestTextLinks(t *testing.T) {
	note := regexp.MustCompile(`(?m)^\[\d+\] holdfast help (.*)`)
	followed := map[string]bool{}
	for name, file := range files() {
		if !isPage(file) {
			continue
		}
		text, err := Text(Link(name))
		if err != nil || !strings.HasPrefix(text, "# ") || strings.Contains(text, "<!-- book") {
			t.Errorf("%s: got the error %v and %.40q, want a title and no directives", name, err, text)
		}

		for _, match := range note.FindAllStringSubmatch(text, -1) {
			if link := match[1]; !followed[link] {
				followed[link] = true
				if _, err := Text(Link(link)); err != nil {
					t.Errorf("%s links to %s: %v", name, link, err)
				}
			}
		}
	}

	if len(followed) < 100 {
		t.Errorf("followed %d links, want at least 100", len(followed))
	}
}

// TestHTMLLinks follows every link and picture of the files that a package installs.
func TestHTMLLinks(t *testing.T) {
	dir := t.TempDir()
	if err := Write(dir); err != nil {
		t.Fatal(err)
	}
	written := map[string]string{}
	for name := range site() {
		content, err := os.ReadFile(filepath.Join(dir, name))
		if err != nil {
			t.Fatal(err)
		}
		written[name] = string(content)
	}

	reference := regexp.MustCompile(`<(a|img|link) [^>]*(?:href|src)="([^"]+)"`)
	for name, content := range written {
		if strings.Contains(content, "raw HTML omitted") {
			t.Errorf("%s has HTML, which is not shown; put words in angle brackets into backquotes", name)
		}

		for _, match := range reference.FindAllStringSubmatch(content, -1) {
			element, address := match[1], match[2]
			if element == "a" && strings.Contains(address, "://") {
				continue
			}

			relative, section, _ := strings.Cut(address, "#")
			to := name
			if relative != "" {
				to = path.Join(path.Dir(name), relative)
			}
			hasSection := section == "" || strings.Contains(written[to], ` id="`+section+`"`)
			if written[to] == "" || !hasSection {
				t.Errorf("%s refers to %s, which the manual does not have", name, address)
			}
		}
	}

	const next = `Next: <a href="../guide/how-it-works.html">How Holdfast works</a>`
	if !strings.Contains(written["guide/tutorial.html"], next) {
		t.Errorf("the tutorial lacks %q", next)
	}
}

func TestFileOutsideTheManual(t *testing.T) {
	for _, name := range []string{"", "guide", "guide/mount.md", "../go.mod", "docs/guide/mount.html"} {
		if _, err := File(name); !errors.Is(err, fs.ErrNotExist) {
			t.Errorf("%q: got the error %v, want %v", name, err, fs.ErrNotExist)
		}
	}
}
