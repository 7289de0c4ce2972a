package idmap

import (
	"context"
	"fmt"
	"net/netip"
	"strings"

	"holdfast/internal/wire/exportfs"
)

// Owner translates an NFSv4 owner or owner group. For a name with a domain it returns the decimal
// ID, and for a decimal ID the name. The result is "" if the name service does not know the owner.
// Owner never blocks: while the first lookup is pending, it returns "" and a channel that is closed
// when the lookup has finished. client is the address on whose behalf the lookup is queued.
func (t *Table) Owner(client netip.Addr, owner string, group bool) (other string, settled <-chan struct{}) {
	if len(owner) > exportfs.MaxUserName || strings.ContainsAny(owner, "\x00\n") {
		return "", nil
	}

	key := query{name: owner, database: "passwd"}
	if group {
		key.database = "group"
	}

	t.mu.Lock()
	defer t.mu.Unlock()
	known, settled := t.answerLocked(client, key)
	if known == nil {
		return "", settled
	}
	return t.users[key].owner, nil
}

// lookupOwner asks the name service for the decimal ID of key.name if that is a name with a domain,
// and for the name if it is an ID. It returns "" if the owner is unknown.
func lookupOwner(ctx context.Context, key query) (string, error) {
	// Names have a domain, and IDs have none. With SSSD, the bare name may have a second domain.
	bare := key.name
	at := strings.LastIndexByte(key.name, '@')
	isName := at >= 0
	if isName {
		bare = key.name[:at]
	}

	// Most services know only the bare name. Try the full name first, because a multi-domain
	// service resolves the bare name in one of its domains, possibly to a different user.
	args := []string{"--", key.database, key.name}
	if exportfs.IsUserName(bare) {
		args = append(args, bare)
	}
	out, err := run(ctx, exitGetentNotFound, "getent", args...)
	if err != nil {
		return "", err
	}

	name, id := parseEntry(out)
	onlyDigits := bare != "" && strings.Trim(bare, "0123456789") == ""
	switch {
	case out != "" && id == "":
		return "", fmt.Errorf("getent printed no ID for %s", key.name)
	case !isName:
		return name, nil
	case id == "" && onlyDigits:
		return lookupDigits(ctx, key.database, bare)
	default:
		return id, nil
	}
}

// lookupDigits returns the ID for a name that consists of digits, which getent(1) would take for an
// ID. If there is no such name, it returns the digits, because some clients add their domain to
// IDs.
func lookupDigits(ctx context.Context, database, digits string) (string, error) {
	if database == "passwd" {
		// Unlike getent(1), id(1) tries its argument as a name first.
		out, err := run(ctx, exitIDNotFound, "id", "-u", digits)
		if err != nil || out != "" {
			return strings.TrimSpace(out), err
		}
		return digits, nil
	}

	// id(1) knows only users, so a group must be found in the full list.
	all, err := run(ctx, exitGetentCannotList, "getent", database)
	if err != nil {
		return "", err
	}
	for line := range strings.Lines(all) {
		if name, id := parseEntry(line); name == digits {
			return id, nil
		}
	}
	return digits, nil
}

// parseEntry parses the start of getent's output: "name:password:ID:...".
func parseEntry(out string) (name, id string) {
	if fields := strings.SplitN(out, ":", 4); len(fields) == 4 {
		return fields[0], fields[2]
	}
	return "", ""
}
