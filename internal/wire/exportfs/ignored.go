package exportfs

import (
	"fmt"
	"strings"
)

// ignoredOptions lists the options of exports(5) that have no effect here, keyed by the part before
// the equals sign. The value, if any, is an explanation for administrators, in case they set the
// option on purpose.
var ignoredOptions = map[string]string{
	"sync":             "",
	"no_subtree_check": "",
	"subtree_check":    "file handles never give access outside their export",
	"async":            "the volume's `durability` decides whether changes are on disk when they are acknowledged",
	"wdelay":           "concurrent writes are stored together",
	"no_wdelay":        "concurrent writes are stored together, and no write waits for others",
	"hide":             nestedExportsVisible,
	"nohide":           nestedExportsVisible,
	"nocrossmnt":       nestedExportsVisible,
	"crossmnt":         nestedExportsVisible,
	"fsid":             "each volume has its own ID, which is the same on all nodes",
	"mountpoint":       volumeAlwaysPresent,
	"mp":               volumeAlwaysPresent,
	"insecure_locks":   locksAsFiles,
	"secure_locks":     locksAsFiles,
	"no_auth_nlm":      locksAsFiles,
	"auth_nlm":         locksAsFiles,
	"acl":              "",
	"no_acl":           "ACLs are always enforced; an NFSv3 client can hide them with the mount option noacl",
	"pnfs":             "the node that serves a volume holds its files",
	"no_pnfs":          "the node that serves a volume holds its files",
	"reexport":         "a volume contains only its own files",
	"nordirplus":       "clients control this with the mount option nordirplus",
}

const (
	nestedExportsVisible = "a nested export is always visible from its parent export, and has its own client list"
	volumeAlwaysPresent  = "a volume is served only by nodes that hold its files"
	locksAsFiles         = "locks are always checked against the file's permissions"
)

// unsupportedOptions suggests an alternative for each option that would have an effect but is not
// supported.
var unsupportedOptions = map[string]string{
	"refer":          "a referral is a setting of the whole export: omit the option, and use refer (--refer)",
	"replicas":       "clients do not need a list of servers, because the address moves to the serving node",
	"security_label": "SELinux labels are not stored: omit the option and mount with context=",
}

// IsIgnored reports whether opt is an exports(5) option that has no effect here, and returns an
// explanation if there is a useful one.
func IsIgnored(opt string) (why string, ok bool) {
	name, value, _ := strings.Cut(opt, "=")
	if name == "fsid" && isRoot(value) {
		// This value changes the paths that clients mount, so checkSupported rejects it.
		return "", false
	}
	why, ok = ignoredOptions[name]
	return why, ok
}

// isRoot reports whether an fsid= value marks an export as the NFSv4 root in the kernel's server.
func isRoot(fsid string) bool { return fsid == "0" || fsid == "root" }

// checkSupported returns an error if opt is an unsupported exports(5) option.
func checkSupported(opt string) error {
	name, value, _ := strings.Cut(opt, "=")
	switch {
	case name == "fsid" && isRoot(value):
		return fmt.Errorf(
			"%s: omit the option, and set the volume's nfs4_root (--nfs4-root) to the path of this export", opt)
	case unsupportedOptions[name] != "":
		return fmt.Errorf("%s: %s", opt, unsupportedOptions[name])
	}
	return nil
}

// DropIgnored returns options without the options that have no effect, and a note for each dropped
// option that has an explanation.
func DropIgnored(options []string) (rest, notes []string) {
	for _, opt := range options {
		why, drop := IsIgnored(opt)
		if !drop {
			rest = append(rest, opt)
		} else if why != "" {
			notes = append(notes, fmt.Sprintf("%s has no effect here: %s", opt, why))
		}
	}
	return rest, notes
}
