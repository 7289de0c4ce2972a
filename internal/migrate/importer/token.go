package importer

import (
	"fmt"
	"slices"
	"strings"
)

// Token is a piece of a source file: a word, a setting, or a statement that contains other tokens.
// Parsers register every token before they interpret it. Code then claims a token by translating
// it (Use), by explaining why it has no effect (Omit), or by asking for a decision (Ask).
// Setup.Check asks for a decision about each token that is left, so nothing is lost silently.
//
// A nil Token stands for a setting that is absent: its value is empty, and claims do nothing.
type Token struct {
	Position    Position
	Name, Value string

	isSetting bool // the token has the form NAME=VALUE
	parent    *Token
	claim     claim
	reason    string // for omitted and asked
}

// claim says how a token has been dealt with.
type claim int

const (
	unclaimed claim = iota
	used
	omitted
	asked
)

// AddWord registers a token that has only a name. Its parent may be nil.
func (s *Setup) AddWord(parent *Token, at Position, name string) *Token {
	t := &Token{Position: at, Name: name, parent: parent}
	s.tokens = append(s.tokens, t)
	return t
}

// AddSetting registers a token that has a name and a value. parent is the token that contains it,
// or nil.
func (s *Setup) AddSetting(parent *Token, at Position, name, value string) *Token {
	t := s.AddWord(parent, at, name)
	t.Value = value
	t.isSetting = true
	return t
}

// AddWords registers each of the words, as a setting if it has the form NAME=VALUE.
func (s *Setup) AddWords(parent *Token, at Position, words []string) Tokens {
	all := make(Tokens, len(words))
	for i, w := range words {
		if name, value, ok := strings.Cut(w, "="); ok {
			all[i] = s.AddSetting(parent, at, name, value)
		} else {
			all[i] = s.AddWord(parent, at, w)
		}
	}
	return all
}

// IsSetting reports whether t has a value, which may be empty.
func (t *Token) IsSetting() bool { return t != nil && t.isSetting }

// String returns t for use in messages, which must not reveal passwords.
func (t *Token) String() string {
	name := strings.ToLower(t.Name)
	switch {
	case !t.isSetting:
		return t.Name
	case strings.Contains(name, "passw") || strings.Contains(name, "secret") || name == "key":
		return t.Name + "=..."
	}
	return t.Name + "=" + t.Value
}

// Use marks t as translated, so that Setup.Check does not report it as unknown. It returns the
// value of a setting, the text of a word, or "" if t is nil. The tokens within t are not marked.
func (t *Token) Use() string {
	if t == nil {
		return ""
	}
	if t.claim == unclaimed {
		t.claim = used
	}
	if t.isSetting {
		return t.Value
	}
	return t.Name
}

// Bool is like Use for a boolean setting. It returns fallback if the setting is absent or invalid,
// and asks for a decision about an invalid one.
func (t *Token) Bool(fallback bool) bool {
	switch strings.ToLower(t.Use()) {
	case "true", "on", "yes", "y", "1":
		return true
	case "false", "off", "no", "n", "0":
		return false
	}
	t.Ask("expected true or false")
	return fallback
}

// Omit claims t, and the tokens within it, as having no effect in Holdfast. An earlier or later Ask
// takes precedence.
func (t *Token) Omit(why string) {
	if t != nil && t.claim != asked {
		t.claim = omitted
		t.reason = why
	}
}

// Ask claims t, and the tokens within it, by asking for a decision. The remark starts with t. Only
// the first question about a token is kept. Nothing happens if t is nil, which stands for an absent
// setting.
func (t *Token) Ask(format string, args ...any) {
	if t != nil && t.claim != asked {
		t.claim = asked
		t.reason = fmt.Sprintf(format, args...)
	}
}

// covered reports whether t is within a token that was not translated. The generated file mentions
// that token, so it need not mention t.
func (t *Token) covered() bool {
	for outer := t.parent; outer != nil; outer = outer.parent {
		if outer.claim != used {
			return true
		}
	}
	return false
}

// Tokens is a list of tokens in source order.
type Tokens []*Token

// Find returns the last setting with the given name, or nil. It does not claim that setting. It
// does claim earlier settings of that name: silently if they have the same value, and otherwise by
// asking for a decision.
func (l Tokens) Find(name string) *Token {
	var last *Token
	for _, t := range slices.Backward(l) {
		if !t.isSetting || t.Name != name {
			continue
		}
		switch {
		case last == nil:
			last = t
		case t.Value == last.Value:
			t.Use()
		default:
			t.Ask("this is set again on line %d, and only that value was imported", last.Position.Line)
		}
	}
	return last
}

// Use claims the setting with the given name and returns its value.
func (l Tokens) Use(name string) string { return l.Find(name).Use() }

// Omit omits the tokens whose names are keys of reasons.
func (l Tokens) Omit(reasons map[string]string) {
	for _, t := range l {
		if why, ok := reasons[t.Name]; ok {
			t.Omit(why)
		}
	}
}

// SetParent makes the tokens part of parent, which must not be one of them.
func (l Tokens) SetParent(parent *Token) {
	for _, t := range l {
		t.parent = parent
	}
}

// Peek returns the first token's text if it is a word, and "" otherwise. It claims nothing.
func (l Tokens) Peek() string {
	if len(l) == 0 || l[0].isSetting {
		return ""
	}
	return l[0].Name
}

// Next removes and claims the first token if it is a word, and returns its text.
func (l *Tokens) Next() string {
	text := l.Peek()
	if text != "" {
		(*l)[0].Use()
		*l = (*l)[1:]
	}
	return text
}

// Take is like Next if the first token is one of the given words, and reports whether it was.
func (l *Tokens) Take(words ...string) bool {
	if !slices.Contains(words, l.Peek()) {
		return false
	}
	word := l.Next()
	return word != ""
}

// TakeSettings removes and returns the settings at the start of l.
func (l *Tokens) TakeSettings() Tokens {
	n := 0
	for n < len(*l) && (*l)[n].isSetting {
		n++
	}

	// The capacity is limited so that appending to the result cannot overwrite the rest of l.
	head := (*l)[:n:n]
	*l = (*l)[n:]
	return head
}

// Params claims all settings and returns them as the parameters of an agent.
func (l Tokens) Params() []Param {
	var all []Param
	for _, t := range l {
		isEffective := t.isSetting && l.Find(t.Name) == t // of several with one name, the last counts
		if isEffective {
			all = append(all, Param{Name: t.Name, Value: t.Use()})
		}
	}
	return all
}

// reportUntranslated turns the tokens that were not translated into omissions and remarks.
func (s *Setup) reportUntranslated() {
	for _, t := range s.tokens {
		switch {
		case t.claim == asked:
			s.Ask(t.Position, "%v: %s", t, t.reason)
		case t.claim == used || t.covered():
			// There is nothing to report, or it is reported for an enclosing token.
		case t.claim == omitted:
			s.Omitted = append(s.Omitted, Omission{Name: t.String(), Why: t.reason})
		default:
			s.Ask(t.Position, "%v: not imported, because Holdfast has no known equivalent", t)
		}
	}
	s.tokens = nil
}
