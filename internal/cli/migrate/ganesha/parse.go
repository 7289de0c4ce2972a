package ganesha

import (
	"path/filepath"
	"strings"

	"holdfast/internal/cli/migrate"
)

// block is what a file has between braces. Names of blocks and settings are in lower case.
type block struct {
	name     string
	place    migrate.Place
	settings []setting
	blocks   []*block
	broken   bool // not all of it was understood
}

// setting is NAME = VALUE, VALUE;
type setting struct {
	name, spelled string
	values        []string
	place         migrate.Place
}

// get returns the last setting of a name, or nil.
func (b *block) get(name string) *setting {
	for i := len(b.settings) - 1; i >= 0; i-- {
		if b.settings[i].name == name {
			return &b.settings[i]
		}
	}
	return nil
}

// maxDepth bounds blocks in blocks. Ganesha has three.
const maxDepth = 16

// parser reads a file and those that it includes into one block.
type parser struct {
	setup *migrate.Setup
	open  migrate.Open
	root  block
	seen  map[string]bool // files, each of which is read once
}

// token is a word, a quoted text or one of the signs { } = , ;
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

func (f *file) place(t token) migrate.Place { return migrate.Place{File: f.name, Line: t.line} }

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
			p.setup.Ask(f.place(t), "%q was not understood, nor what follows it: want a block such as EXPORT { ... }", t.String())
			return
		}
		if !p.block(f, t, &p.root, 0) {
			return
		}
	}
}

// directive reads what %include names. Of other files it says that they are not read.
func (p *parser) directive(f *file, t token) {
	name := f.next()
	if t.text != "%include" {
		p.setup.Ask(f.place(t), "%s %s is not read: if there are exports in it, save it as a file and name that as well", t.text, name.text)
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
		p.setup.Ask(f.place(t), "what is in %s is missing here: %v", path, err)
		return
	}
	p.read(path, string(text))
}

// block reads what is behind the name of a block, and reports whether it was understood.
func (p *parser) block(f *file, name token, into *block, depth int) bool {
	b := &block{name: strings.ToLower(name.text), place: f.place(name)}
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
			b.settings = append(b.settings, setting{strings.ToLower(t.text), t.text, values, f.place(t)})
		case t.sign == 0 && next.sign == '{' && depth < maxDepth:
			if !p.block(f, t, b, depth+1) {
				b.broken = true
				return false
			}
		default:
			p.setup.Ask(f.place(t), "%q was not understood, nor what follows it: want NAME = VALUE;", t.String())
			b.broken = true
			return false
		}
	}
	p.setup.Ask(b.place, "the block %s does not end", name.text)
	b.broken = true
	return false
}

// values reads the values of a setting, and reports whether they end as they should. The last
// setting of a block may lack its semicolon.
func (f *file) values() (all []string, ok bool) {
	for len(f.tokens) > 0 && f.peek().sign != '}' {
		if len(f.tokens) > 1 && f.tokens[1].sign == '=' {
			return all, false // the next setting
		}
		switch t := f.next(); t.sign {
		case ';':
			return all, true
		case 0:
			all = append(all, t.text)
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

// tokens splits a file. Comments go from # to the end of the line.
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

// unquote returns what is between quotes at the beginning of a text, and how long that is with
// them. Between double quotes a backslash goes before a character that stands for itself.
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
