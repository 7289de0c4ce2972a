package secret

import (
	"reflect"
	"regexp"
	"strings"
)

// HideFiles is like Redact for the names of clients' files. It empties the strings and lists that
// have the tag `names:"files"`, and hides the quoted paths in all other strings.
//
// A message must therefore give a file's whole path, with the verb %q. Clients choose these names,
// so they need the quotes anyway.
func HideFiles[T any](v T) T {
	fileNames.redact(reflect.ValueOf(&v).Elem(), "" /* tag */)
	return v
}

var fileNames = filter{key: "names", text: withoutFiles, emptiesLists: true}

var (
	// quotedFile matches a quoted path or directory entry, even if the message was cut short in it.
	// A match does not end at the start of another path, so a stray quotation mark reveals nothing.
	quotedFile = regexp.MustCompile(`(?s)(?:"(?:inode \d+)?/|(an entry )")(?:[^"\\]|\\.?|"/)*"?`)
	// restoredFile matches the events about restores, which release 1.0 has stored without quotes.
	restoredFile = regexp.MustCompile(`(?s)^(the restore of )?/.*( (?:restored from|is incomplete, because) backup )`)
)

func withoutFiles(value reflect.Value, tag string) string {
	if tag != "" {
		return ""
	}

	// A large status has many strings, of which few need the patterns.
	text := value.String()
	if strings.Contains(text, " backup ") {
		text = restoredFile.ReplaceAllString(text, "${1}"+Hidden+"${2}")
	}
	if strings.Contains(text, `"`) {
		text = quotedFile.ReplaceAllString(text, "${1}"+Hidden)
	}
	return text
}
