package ganesha

import (
	"path/filepath"
	"strings"

	"holdfast/internal/migrate/importer"
)

// block is a section between braces. Block and setting names are in lower case.
type block struct {
	*importer.Token
	name     string
	place    importer.Position
	settings []setting
	blocks   []*block
	broken   bool // part of the block could not be parsed
}

// setting is a statement of the form NAME = VALUE, VALUE;
type setting struct {
	*importer.Token
	name, originalName string
	values             []string
	place              importer.Position
}

// get claims the last setting with the given name and returns it, or nil.
func (b *block) get(name string) *setting {
	for i := len(b.settings) - 1; i >= 0; i-- {
		if s := &b.settings[i]; s.name == name {
			s.Use()
			return s
		}
	}
	return nil
}

// maxDepth limits the nesting of blocks. Ganesha uses three levels.
const maxDepth = 16

// parser reads a file and its includes into one block.
type parser struct {
	setup *importer.Setup
	open  importer.Open
	root  block
	seen  map[string]bool // files already read; each is read only once
}

// token is a word, a quoted string or one of the characters { } = , ;
type token struct {
	text   string
	sign   byte // 0 for text
	quoted bool
	line   int
}

// file is a file that is being read.
type file struct {
	name   string
	tokens []token
}

func (f *file) place(t token) importer.Position { return importer.Position{File: f.name, Line: t.line} }

// read reads a file. Its blocks go into p.root.
func (p *parser) read(name, text string) {
	p.seen[filepath.Clean(name)] = true
	f := &file{name: name, tokens: tokens(text)}
	for len(f.tokens) > 0 {
		t := f.next()
		if strings.HasPrefix(t.text, "%") && !t.quoted {
			p.directive(f, t)
			continue
		}
		if t.sign != 0 || f.peek().sign != '{' {
			p.setup.Ask(f.place(t), "could not parse %q or the rest of the file; expected a block such as EXPORT { ... }", t.String())
			return
		}
		if !p.block(f, t, &p.root, 0) {
			return
		}
	}
}

// directive handles a line that starts with %. It follows an %include, and for any other directive
// adds a remark that the referenced file was not read.
func (p *parser) directive(f *file, t token) {
	name := f.next()
	if t.text != "%include" {
		p.setup.Ask(f.place(t), "%s %s was not read; if it contains exports, save it as a file and import that file too", t.text, name.text)
		return
	}
	path := name.text
	if !filepath.IsAbs(path) {
		path = filepath.Join(filepath.Dir(f.name), path)
	}
	if p.seen[filepath.Clean(path)] {
		p.setup.Ask(f.place(t), "%s is included more than once", path)
		return
	}
	text, err := p.open(path)
	if err != nil {
		p.setup.Ask(f.place(t), "the contents of %s were not imported: %v", path, err)
		return
	}
	p.read(path, string(text))
}

// block parses the body that follows a block's name, and reports whether it succeeded.
func (p *parser) block(f *file, name token, into *block, depth int) bool {
	b := &block{Token: p.setup.Word(into.Token, f.place(name), strings.ToUpper(name.text)), name: strings.ToLower(name.text), place: f.place(name)}
	into.blocks = append(into.blocks, b)
	f.next() // the brace
	for len(f.tokens) > 0 {
		t := f.next()
		switch next := f.peek(); {
		case t.sign == '}':
			return true
		case t.sign == ';':
		case t.sign == 0 && next.sign == '=':
			f.next()
			values, ok := f.values()
			if !ok {
				p.setup.Ask(f.place(t), "%s = %s does not end with a semicolon", t.text, strings.Join(values, ", "))
			}
			b.settings = append(b.settings, setting{p.setup.Setting(b.Token, f.place(t), t.text, strings.Join(values, ",")), settingName(t.text), t.text, values, f.place(t)})
		case t.sign == 0 && next.sign == '{' && depth < maxDepth:
			if !p.block(f, t, b, depth+1) {
				b.broken = true
				return false
			}
		default:
			p.setup.Ask(f.place(t), "could not parse %q or the rest of the file; expected NAME = VALUE;", t.String())
			b.broken = true
			return false
		}
	}
	p.setup.Ask(b.place, "block %s has no closing brace", name.text)
	b.broken = true
	return false
}

// values reads the values of a setting and reports whether they are properly terminated. The last
// setting in a block may omit its semicolon.
func (f *file) values() (all []string, ok bool) {
	for len(f.tokens) > 0 && f.peek().sign != '}' {
		if len(f.tokens) > 1 && f.tokens[1].sign == '=' {
			return all, false // the next setting has already started
		}
		switch t := f.next(); t.sign {
		case ';':
			return all, true
		case 0:
			all = append(all, t.text)
		case '{', '=':
			return all, false
		}
	}
	return all, true
}

func (f *file) peek() token {
	if len(f.tokens) == 0 {
		return token{}
	}
	return f.tokens[0]
}

func (f *file) next() token {
	t := f.peek()
	if len(f.tokens) > 0 {
		f.tokens = f.tokens[1:]
	}
	return t
}

// String returns t as it is written.
func (t token) String() string {
	if t.sign != 0 {
		return string(t.sign)
	}
	return t.text
}

// tokens splits text into tokens, skipping comments, which run from # to the end of the line.
func tokens(text string) []token {
	var all []token
	line := 1
	for len(text) > 0 {
		size := 1
		switch c := text[0]; c {
		case ' ', '\t', '\r', '\f', '\v':
		case '\n':
			line++
		case '#':
			if size = strings.IndexByte(text, '\n'); size < 0 {
				return all
			}
		case '{', '}', '=', ',', ';':
			all = append(all, token{sign: c, line: line})
		case '"', '\'':
			inner, n := unquote(text)
			all = append(all, token{text: inner, quoted: true, line: line})
			line += strings.Count(text[:n], "\n")
			size = n
		default:
			if size = strings.IndexAny(text, " \t\r\f\v\n#{}=,;\"'"); size < 0 {
				size = len(text)
			}
			all = append(all, token{text: text[:size], line: line})
		}
		text = text[size:]
	}
	return all
}

// unquote returns the quoted string at the start of text, and its length including the quotes.
// Within double quotes, a backslash escapes the next character.
func unquote(text string) (inner string, size int) {
	var b strings.Builder
	for i := 1; i < len(text); i++ {
		switch {
		case text[i] == text[0]:
			return b.String(), i + 1
		case text[i] == '\\' && text[0] == '"' && i+1 < len(text):
			i++
		}
		b.WriteByte(text[i])
	}
	return b.String(), len(text)
}

// settingName returns the name under which a setting is looked up, whichever way it is spelled.
func settingName(text string) string {
	name := strings.ToLower(text)
	if name == "nfs_protocols" {
		return "protocols"
	}
	return name
}
