// Package manual shows the manual that is built into the program: as text for a terminal, and as
// HTML for the web page and the packages. A node that has trouble may have no way to the internet,
// and a manual that is part of the program always describes the release that is running.
//
// The pages are the repository's Markdown files. Tests in test/docs check every link that the
// program gives to them.
package manual

import (
	"io/fs"
	"path"
	"regexp"
	"strconv"
	"strings"
	"sync"

	"holdfast"
)

// Link names a page, or a section of one, as in "guide/mount#mount-for-a-database". A page's name
// is its path below docs, without ".md". A section's name is the anchor that GitHub gives it.
type Link string

// Contents is the table of contents.
const Contents Link = "index"

// ForAlert returns the section about the alert with the given code.
func ForAlert(code string) Link { return Link("reference/alerts#" + code) }

// Command returns the command that prints the page or section.
func (l Link) Command() string { return "holdfast help " + string(l) }

// URL returns the link's address on the web page at base, which ends with a slash.
func (l Link) URL(base string) string { return base + "manual/" + l.htmlPath() }

// htmlPath returns the link's address relative to the top of the HTML manual.
func (l Link) htmlPath() string {
	page, section := l.split()
	if section == "" {
		return page + ".html"
	}
	return page + ".html#" + section
}

func (l Link) split() (page, section string) {
	page, section, _ = strings.Cut(string(l), "#")
	return page, section
}

// namesOutsideDocs has the pages whose names do not follow from their paths.
var namesOutsideDocs = map[string]string{
	"docs/README.md":  string(Contents),
	"CHANGELOG.md":    "changelog",
	"KNOWN_ISSUES.md": "known-issues",
	"SECURITY.md":     "security",
}

// nameOf returns the name of the page or the picture in a file of the repository.
func nameOf(file string) string {
	if name, ok := namesOutsideDocs[file]; ok {
		return name
	}
	return strings.TrimSuffix(strings.TrimPrefix(file, "docs/"), ".md")
}

// files maps the name of each page and picture to its file.
var files = sync.OnceValue(func() map[string]string {
	all := map[string]string{}
	// Reading embedded files cannot fail.
	_ = fs.WalkDir(holdfast.Manual, ".", func(file string, entry fs.DirEntry, _ error) error {
		if !entry.IsDir() {
			all[nameOf(file)] = file
		}
		return nil
	})
	return all
})

func isPage(file string) bool { return path.Ext(file) == ".md" }

// directive matches a comment that tells the tests what happens between two commands.
var directive = regexp.MustCompile(`(?m)^<!--.*-->\n+|^\[//\]: #.*\n`)

// source returns the Markdown of a page, without what is meant only for the tests.
func source(file string) string {
	text, _ := holdfast.Manual.ReadFile(file) // the file is one of files
	return directive.ReplaceAllString(string(text), "")
}

// target is where a link in a page leads. At most one of its fields is set.
type target struct {
	// link is set for a page or a picture of the manual.
	link Link
	// url is set for another site.
	url string
	// file is set for a file that only the repository has, such as source code.
	file string
}

// resolve returns the target of a link's destination in a file.
func resolve(from, destination string) target {
	if strings.Contains(destination, "://") {
		return target{url: destination}
	}

	relative, section, _ := strings.Cut(destination, "#")
	file := from
	if relative != "" {
		file = path.Join(path.Dir(from), relative)
	}

	name := nameOf(file)
	switch {
	case files()[name] != file:
		return target{file: file}
	case section == "":
		return target{link: Link(name)}
	}
	return target{link: Link(name + "#" + section)}
}

var punctuation = regexp.MustCompile(`[^a-z0-9 _-]`)

// anchors names the sections of one page. It counts the uses of each name.
type anchors map[string]int

// next returns the name of the next section. A repeated name gets a number, as on GitHub.
func (a anchors) next(heading string) string {
	words := punctuation.ReplaceAllString(strings.ToLower(heading), "")
	name := strings.ReplaceAll(words, " ", "-")

	earlier := a[name]
	a[name]++
	if earlier > 0 {
		return name + "-" + strconv.Itoa(earlier)
	}
	return name
}
