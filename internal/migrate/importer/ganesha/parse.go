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
	setup     *importer.Setup
	open      importer.Open
	root      block
	filesRead map[string]bool // files already read; each is read only once
}

// noSign is the sign of a token that is a word or a quoted string.
const noSign = 0

// token is a word, a quoted string or one of the characters { } = , ;
type token struct {
	text   string
	sign   byte // the punctuation character, or noSign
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
	p.filesRead[filepath.Clean(name)] = true
	source := &file{name: name, tokens: tokens(text)}
	for len(source.tokens) > 0 {
		head := source.next()
		if strings.HasPrefix(head.text, "%") && !head.quoted {
			p.directive(source, head)
			continue
		}

		startsBlock := head.sign == noSign && source.peek().sign == '{'
		if !startsBlock {
			p.setup.Ask(source.place(head),
				"could not parse %q or the rest of the file; expected a block such as EXPORT { ... }", head.String())
			return
		}
		if ok := p.block(source, head, &p.root, 0 /* depth */); !ok {
			return
		}
	}
}

// directive handles a line that starts with %. It follows an %include, and for any other directive
// adds a remark that the referenced file was not read.
func (p *parser) directive(source *file, keyword token) {
	name := source.next()
	if keyword.text != "%include" {
		p.setup.Ask(source.place(keyword),
			"%s %s was not read; if it contains exports, save it as a file and import that file too",
			keyword.text, name.text)
		return
	}

	path := name.text
	if !filepath.IsAbs(path) {
		path = filepath.Join(filepath.Dir(source.name), path)
	}
	if p.filesRead[filepath.Clean(path)] {
		p.setup.Ask(source.place(keyword), "%s is included more than once", path)
		return
	}

	text, err := p.open(path)
	if err != nil {
		p.setup.Ask(source.place(keyword), "the contents of %s were not imported: %v", path, err)
		return
	}
	p.read(path, string(text))
}

// block parses the body that follows a block's name, and reports whether it succeeded. The block is
// added to parent in either case. depth is the number of blocks around it.
func (p *parser) block(source *file, name token, parent *block, depth int) bool {
	current := &block{
		Token: p.setup.AddWord(parent.Token, source.place(name), strings.ToUpper(name.text)),
		name:  strings.ToLower(name.text),
		place: source.place(name),
	}
	parent.blocks = append(parent.blocks, current)

	source.next() // the brace
	for len(source.tokens) > 0 {
		head := source.next()
		next := source.peek()
		switch {
		case head.sign == '}':
			return true
		case head.sign == ';':
			// An empty statement has no effect.
		case head.sign == noSign && next.sign == '=':
			p.setting(source, head, current)
		case head.sign == noSign && next.sign == '{' && depth < maxDepth:
			if ok := p.block(source, head, current, depth+1); !ok {
				current.broken = true
				return false
			}
		default:
			p.setup.Ask(source.place(head), "could not parse %q or the rest of the file; expected NAME = VALUE;",
				head.String())
			current.broken = true
			return false
		}
	}

	p.setup.Ask(current.place, "block %s has no closing brace", name.text)
	current.broken = true
	return false
}

// setting parses the rest of the statement that follows a setting's name.
func (p *parser) setting(source *file, name token, parent *block) {
	position := source.place(name)
	source.next() // the equals sign
	values, terminated := source.values()
	if !terminated {
		p.setup.Ask(position, "%s = %s does not end with a semicolon", name.text, strings.Join(values, ", "))
	}

	parent.settings = append(parent.settings, setting{
		Token:        p.setup.AddSetting(parent.Token, position, name.text, strings.Join(values, ",")),
		name:         settingName(name.text),
		originalName: name.text,
		values:       values,
		place:        position,
	})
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
		case noSign:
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
	if t.sign != noSign {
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
			// White space only separates tokens.
		case '\n':
			line++
		case '#':
			size = strings.IndexByte(text, '\n')
			if size < 0 {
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
			size = strings.IndexAny(text, " \t\r\f\v\n#{}=,;\"'")
			if size < 0 {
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
	quote := text[0]
	var content strings.Builder
	for i := 1; i < len(text); i++ {
		if text[i] == quote {
			return content.String(), i + 1
		}

		escapesNext := text[i] == '\\' && quote == '"' && i+1 < len(text)
		if escapesNext {
			i++
		}
		content.WriteByte(text[i])
	}
	return content.String(), len(text)
}

// settingName returns the name under which a setting is looked up, whichever way it is spelled.
func settingName(text string) string {
	name := strings.ToLower(text)
	if name == "nfs_protocols" {
		return "protocols"
	}
	return name
}
