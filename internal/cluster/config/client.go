package config

import (
	"strings"

	"holdfast/internal/wire/exportfs"
)

// ParseClient parses CLIENT:OPTIONS, or CLIENT(OPTIONS) as in exports(5). CLIENT alone grants
// read-only access. An IPv6 address needs no brackets, because text that parses entirely as an
// address has no options.
func ParseClient(text string) (Client, error) {
	match, options := splitClient(strings.TrimSpace(text))
	client := Client{Match: strings.Trim(match, "[]")}
	for option := range strings.SplitSeq(options, ",") {
		option = strings.TrimSpace(option)
		if option != "" {
			client.Options = append(client.Options, option)
		}
	}

	if _, err := exportfs.ParseMatch(client.Match); err != nil {
		return client, err
	}
	if _, err := exportfs.ParseOptions(client.Options); err != nil {
		return client, err
	}
	return client, nil
}

// splitClient separates the two parts of ParseClient's argument.
func splitClient(text string) (match, options string) {
	if before, rest, ok := strings.Cut(text, "("); ok && strings.HasSuffix(rest, ")") {
		return before, strings.TrimSuffix(rest, ")")
	}
	if _, err := exportfs.ParseMatch(strings.Trim(text, "[]")); err == nil {
		// The whole text is a client, so any colons belong to an IPv6 address.
		return text, ""
	}

	// Options may also contain colons, as in sec=sys:krb5, so the search for the separator is
	// limited to the text up to the end of the first option's name.
	head, _, _ := strings.Cut(text, ",")
	head, _, _ = strings.Cut(head, "=")
	colon := strings.LastIndexByte(head, ':')
	if colon < 0 {
		return text, ""
	}
	return text[:colon], text[colon+1:]
}

// String returns the entry in the syntax of exports(5).
func (c Client) String() string {
	return strings.TrimSuffix(c.Match+"("+strings.Join(c.Options, ",")+")", "()")
}

// Flag returns the entry as the flag --client takes it.
func (c Client) Flag() string {
	if len(c.Options) == 0 {
		return c.Match
	}
	return c.Match + ":" + strings.Join(c.Options, ",")
}
