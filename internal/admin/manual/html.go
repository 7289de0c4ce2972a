package manual

import (
	"bytes"
	_ "embed"
	"fmt"
	"html"
	"io/fs"
	"maps"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync"

	"github.com/yuin/goldmark"
	"github.com/yuin/goldmark/ast"
	"github.com/yuin/goldmark/extension"
	"github.com/yuin/goldmark/parser"
	"github.com/yuin/goldmark/text"

	"holdfast"
)

var (
	//go:embed page.html
	frame string
	//go:embed manual.css
	style []byte
)

// site maps the path of each file of the HTML manual to a function that returns its content. A
// page is rendered only once, because any visitor may ask for it without logging in. All pages
// together take about 1 MB.
var site = sync.OnceValue(func() map[string]func() ([]byte, error) {
	all := map[string]func() ([]byte, error){
		"manual.css": func() ([]byte, error) { return style, nil },
	}
	for name, file := range files() {
		if isPage(file) {
			all[Link(name).htmlPath()] = sync.OnceValues(func() ([]byte, error) { return render(file) })
		} else {
			all[name] = func() ([]byte, error) { return holdfast.Manual.ReadFile(file) }
		}
	}
	return all
})

// File returns a file of the HTML manual, such as "guide/mount.html". The files link to each other
// by relative addresses, and load nothing from elsewhere. The error is fs.ErrNotExist for a path
// that the manual does not have. The caller must not change the result.
func File(path string) ([]byte, error) {
	content := site()[path]
	if content == nil {
		return nil, fs.ErrNotExist
	}
	return content()
}

// Write writes the HTML manual into a directory.
func Write(dir string) error {
	for _, path := range slices.Sorted(maps.Keys(site())) {
		content, err := File(path)
		if err != nil {
			return err
		}

		to := filepath.Join(dir, path)
		if err := os.MkdirAll(filepath.Dir(to), 0o755); err != nil {
			return fmt.Errorf("write the manual: %w", err)
		}
		if err := os.WriteFile(to, content, 0o644); err != nil {
			return fmt.Errorf("write the manual: %w", err)
		}
	}
	return nil
}

// markdown converts the pages. Their tables are aligned by attributes, because the web page's
// Content Security Policy forbids inline styles.
var markdown = sync.OnceValue(func() goldmark.Markdown {
	tables := extension.NewTable(extension.WithTableCellAlignMethod(extension.TableCellAlignAttribute))
	return goldmark.New(goldmark.WithExtensions(tables), goldmark.WithParserOptions(parser.WithAutoHeadingID()))
})

// Generate implements parser.IDs.
func (a anchors) Generate(heading []byte, _ ast.NodeKind) []byte {
	return []byte(a.next(string(heading)))
}

// Put implements parser.IDs.
func (a anchors) Put(name []byte) { a[string(name)]++ }

// page is a page that is being rendered.
type page struct {
	file   string
	source []byte
	// top is the relative address of the manual's top directory: "" or "../".
	top string
}

// render returns the page in a file as an HTML document.
func render(file string) ([]byte, error) {
	name := nameOf(file)
	p := page{file: file, source: []byte(source(file)), top: strings.Repeat("../", strings.Count(name, "/"))}

	names := parser.NewContext(parser.WithIDs(anchors{}))
	document := markdown().Parser().Parse(text.NewReader(p.source), parser.WithContext(names))
	p.adapt(document)

	var body bytes.Buffer
	if err := markdown().Renderer().Render(&body, p.source, document); err != nil {
		return nil, fmt.Errorf("render %s: %w", file, err)
	}

	// A keyboard can scroll wide blocks only if they take the focus.
	content := strings.NewReplacer("<pre>", `<pre tabindex="0">`, "<table>", `<table tabindex="0">`).
		Replace(body.String())

	filled := strings.NewReplacer(
		"$TITLE", html.EscapeString(titleOf(file)),
		"$TOP", p.top,
		"$RELEASE", holdfast.Release,
		"$SECTIONS", p.sections(document),
		"$CONTENT", content,
		"$NEXT", p.next(),
	).Replace(frame)
	return []byte(filled), nil
}

// adapt makes the links and pictures below a node lead to the files of the HTML manual.
func (p *page) adapt(node ast.Node) {
	for child := node.FirstChild(); child != nil; child = child.NextSibling() {
		p.adapt(child)
	}

	switch node := node.(type) {
	case *ast.Image:
		node.Destination = []byte(p.top + string(resolve(p.file, string(node.Destination)).link))
	case *ast.Link:
		to := resolve(p.file, string(node.Destination))
		if to.link != "" {
			node.Destination = []byte(p.top + to.link.htmlPath())
		}
		if to.file != "" {
			// There is nothing to open, so the style sheet shows the path in place of a link.
			node.Destination = nil
			node.Title = []byte(to.note())
		}
	}
}

// sections returns a list of links to the page's main sections, or "" if it has few.
func (p *page) sections(document ast.Node) string {
	var items []string
	for node := document.FirstChild(); node != nil; node = node.NextSibling() {
		if section, ok := node.(*ast.Heading); ok && section.Level == 2 {
			id, _ := section.AttributeString("id")
			title := strings.ReplaceAll(string(section.Lines().Value(p.source)), "`", "")
			items = append(items, fmt.Sprintf(`<li><a href="#%s">%s</a></li>`, id, html.EscapeString(title)))
		}
	}

	if len(items) < 2 {
		return ""
	}
	return `<nav aria-label="On this page"><ul>` + strings.Join(items, "\n") + "</ul></nav>"
}

// next returns a link to the page that follows this one in its part, or "" if there is none.
func (p *page) next() string {
	contents := files()[string(Contents)]
	var part []string // the files that the contents list from this page's directory
	for _, match := range linkOrCode.FindAllStringSubmatch(source(contents), -1) {
		name, _ := resolve(contents, match[2]).link.split()
		if file := files()[name]; filepath.Dir(file) == filepath.Dir(p.file) && !slices.Contains(part, file) {
			part = append(part, file)
		}
	}

	position := slices.Index(part, p.file)
	if p.top == "" || position < 0 || position == len(part)-1 {
		return ""
	}
	following := part[position+1]
	address := p.top + Link(nameOf(following)).htmlPath()
	return fmt.Sprintf(`<p class="next">Next: <a href="%s">%s</a></p>`, address, html.EscapeString(titleOf(following)))
}

// titleOf returns the first heading of a page.
func titleOf(file string) string {
	first, _, _ := strings.Cut(source(file), "\n")
	return strings.TrimPrefix(first, "# ")
}
