// Package abridge shortens texts that clients have chosen, before a node reports them.
//
// Sizes are those of a text in JSON, where a control character takes six bytes. A limit on the
// plain length would let a client make each report six times as large as intended.
package abridge

import "unicode/utf8"

const (
	// PathBytes limits a reported path. It is PATH_MAX, beyond which programs cannot use a path.
	PathBytes = 4096
	// NameBytes limits the reported name of a client. Those of Linux are shorter.
	NameBytes = 256
	// Ellipsis stands for the part that was left out.
	Ellipsis = "..."
)

// Size returns an upper bound of the bytes that text takes in a JSON string.
func Size(text string) int {
	size := 0
	for _, r := range text {
		size += runeSize(r)
	}
	return size
}

// runeSize returns an upper bound of the bytes that a character takes in a JSON string.
func runeSize(char rune) int {
	const escaped = len(`\u0000`)
	switch char {
	case '"', '\\':
		return len(`\"`)
	case '<', '>', '&', '\u2028', '\u2029', utf8.RuneError:
		// Package json escapes these for HTML and JavaScript, and invalid bytes as \ufffd.
		return escaped
	}

	if char < ' ' {
		return escaped
	}
	return utf8.RuneLen(char)
}

// Path shortens a path to PathBytes. It keeps both ends, which name the export and the file.
func Path(path string) string { return To(path, PathBytes, runeSize) }

// Name shortens the name of a client to NameBytes.
func Name(name string) string { return To(name, NameBytes, runeSize) }

// Text shortens any text to limit bytes.
func Text(text string, limit int) string { return To(text, limit, runeSize) }

// To replaces the middle of a text with Ellipsis if the text is larger than limit. size returns how
// much one character counts toward the limit.
func To(text string, limit int, size func(rune) int) string {
	if head(text, limit, size) == text {
		return text
	}

	half := (limit - len(Ellipsis)) / 2
	return head(text, half, size) + Ellipsis + tail(text, half, size)
}

// head returns the longest prefix of text that fits in room.
func head(text string, room int, size func(rune) int) string {
	for at, r := range text {
		room -= size(r)
		if room < 0 {
			return text[:at]
		}
	}
	return text
}

// tail returns the longest suffix of text that fits in room.
func tail(text string, room int, size func(rune) int) string {
	for at := len(text); at > 0; {
		r, length := utf8.DecodeLastRuneInString(text[:at])
		room -= size(r)
		if room < 0 {
			return text[at:]
		}
		at -= length
	}
	return text
}
