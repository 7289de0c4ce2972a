package config

import (
	"strings"

	"holdfast/internal/wire/exportfs"
)

// ParseClient parses CLIENT:OPTIONS, or CLIENT(OPTIONS) as in exports(5). CLIENT alone grants
// read-only access. An IPv6 address needs no brackets, because text that parses entirely as an
// address has no options.
func ParseClient(text string) (Client, error) {
	match := strings.TrimSpace(text)
	options := ""
	if caller, rest, ok := strings.Cut(match, "("); ok && strings.HasSuffix(rest, ")") {
		match, options = caller, strings.TrimSuffix(rest, ")")
	} else if _, err := exportfs.ParseMatch(strings.Trim(match, "[]")); err != nil {
		// Options may also contain colons, as in sec=sys:krb5.
		first, _, _ := strings.Cut(match, ",")
		first, _, _ = strings.Cut(first, "=")
		if at := strings.LastIndexByte(first, ':'); at >= 0 {
			match, options = match[:at], match[at+1:]
		}
	}
	c := Client{Match: strings.Trim(match, "[]")}
	if options != "" {
		for o := range strings.SplitSeq(options, ",") {
			o = strings.TrimSpace(o)
			if o != "" {
				c.Options = append(c.Options, o)
			}
		}
	}
	if _, err := exportfs.ParseMatch(c.Match); err != nil {
		return c, err
	}
	if _, err := exportfs.ParseOptions(c.Options); err != nil {
		return c, err
	}
	return c, nil
}

// String returns the entry in the syntax of exports(5).
func (c Client) String() string {
	return strings.TrimSuffix(c.Match+"("+strings.Join(c.Options, ",")+")", "()")
}
