package policy

import (
	"go/scanner"
	"go/token"
	"io/fs"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"sync"
	"testing"
	"unicode"
)

// words lists the terms that the project does not use, with their standard replacements. See
// "Language" in CONTRIBUTING.md.
var words = []struct{ pattern, instead string }{
	{`whoever|whom|(some|any|every)body|he|him|his|himself`, "the subject's name"},
	{`(^|[.:;] |\b(those|all|for|of|to) )who`, "the subject's name"},
	{`nobody (is|has|was|can|could|may|else|knows|[a-z]+s)`, `"no node", "no client" or the like`},
	{`folders?`, "directory"},
	{`mend(s|ed|ing)?`, "fix"},
	{`patience`, "timeout"},
	{`cures?`, "remedy"},
	{`the lead`, "leadership"},
	{`(new|former|next|this) life`, "epoch"},
	{`strangers?`, "unauthenticated peer"},
	{`namesakes?`, "duplicate client owner"},
	{`alibis?`, "verifier"},
	{`lull`, "quiescence"},
	{`heirs?`, "transferee"},
	{`reluctant`, "low election priority"},
	{`for good`, "permanently"},
	{`(neighbour|behaviour|flavour|colour)s?`, "US spelling"},
}

var (
	banned = func() *regexp.Regexp {
		var all []string
		for _, w := range words {
			all = append(all, w.pattern)
		}
		return regexp.MustCompile(`(?im)\b(` + strings.Join(all, "|") + `)\b`)
	}()
	codeSpan  = regexp.MustCompile("`[^`\n]*`")
	camelCase = regexp.MustCompile(`([a-z0-9])([A-Z])`)
)

// phraseWords has a word of each pattern that has several.
var phraseWords = []string{"who", "nobody", "lead", "life", "good"}

// suspectWords remembers for each word whether it is banned, or one of phraseWords.
var suspectWords sync.Map

// mayHaveTerm spares most texts the search for all terms at every position, which is slow.
func mayHaveTerm(text string) bool {
	for word := range strings.FieldsFuncSeq(text, func(r rune) bool { return !unicode.IsLetter(r) }) {
		suspect, known := suspectWords.Load(word)
		if !known {
			suspect = banned.MatchString(word) || slices.Contains(phraseWords, strings.ToLower(word))
			suspectWords.Store(word, suspect)
		}
		if suspect.(bool) {
			return true
		}
	}
	return false
}

// dialect returns the first banned term in text and its replacement, or "" if there is none.
func dialect(text string) (term, instead string) {
	if !mayHaveTerm(text) {
		return "", ""
	}

	term = banned.FindString(text)
	if term == "" {
		return "", ""
	}

	for _, w := range words {
		if regexp.MustCompile(`(?im)\b(` + w.pattern + `)\b`).MatchString(text) {
			instead = w.instead
		}
	}
	return term, instead
}

// TestWords checks identifiers, comments, messages, pages and scripts against the list of words.
func TestWords(t *testing.T) {
	t.Parallel()
	exemptDirs := []string{"testdata", ".git", "dist"}
	exemptFiles := []string{"words_test.go", "LICENSE", "copyright", "holdfast"}

	files := 0
	err := filepath.WalkDir("../..", func(path string, entry fs.DirEntry, err error) error {
		if err != nil {
			return err
		}
		if entry.IsDir() {
			if slices.Contains(exemptDirs, entry.Name()) || strings.HasSuffix(path, "static/lib") {
				return fs.SkipDir
			}
			return nil
		}
		if slices.Contains(exemptFiles, entry.Name()) || filepath.Ext(path) == ".png" {
			return nil
		}

		content, err := os.ReadFile(path)
		files++
		check := func(line int, text string) {
			if term, instead := dialect(text); term != "" {
				t.Errorf("%s:%d: %q: use %s", path, line, term, instead)
			}
		}

		if filepath.Ext(path) == ".go" {
			scanGo(content, check)
			return err
		}
		for i, line := range strings.Split(string(content), "\n") {
			check(i+1, "| "+codeSpan.ReplaceAllString(line, "code"))
		}
		return err
	})
	if err != nil || files < 100 {
		t.Errorf("checked %d files with error %v, want at least 100 and no error", files, err)
	}
}

// scanGo passes the comments, strings and identifiers of a Go file to check.
func scanGo(src []byte, check func(line int, text string)) {
	file := token.NewFileSet().AddFile("", -1, len(src))
	var s scanner.Scanner
	s.Init(file, src, nil, scanner.ScanComments)

	seen := map[string]bool{}
	for {
		pos, tok, text := s.Scan()
		switch {
		case tok == token.EOF:
			return
		case tok == token.COMMENT:
			check(file.Line(pos), text)
		case tok == token.STRING:
			check(file.Line(pos), text[1:])
		case tok == token.IDENT && !seen[text]:
			seen[text] = true
			check(file.Line(pos), camelCase.ReplaceAllString(text, "$1 $2"))
		}
	}
}

func TestDialect(t *testing.T) {
	for _, w := range words {
		inPattern := func(word string) bool { return strings.Contains(w.pattern, word) }
		if strings.Contains(w.pattern, " ") && !slices.ContainsFunc(phraseWords, inPattern) {
			t.Errorf("add a word of %q to phraseWords, or it is never found", w.pattern)
		}
	}

	for text, want := range map[string]string{
		"Who waits is told":               "Who",
		"it takes the lead":               "the lead",
		"the data folder":                 "folder",
		"the leader notifies a user who":  "",
		"root is mapped to user nobody":   "",
		"a secure and recommended choice": "",
	} {
		if got, _ := dialect(text); got != want {
			t.Errorf("%q: found %q, want %q", text, got, want)
		}
	}
}
