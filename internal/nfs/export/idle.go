package export

import (
	"fmt"
	"strings"
)

// What exports(5) calls these, by what comes before the equals sign, changes nothing here. Where
// there is a reason to give, it is one for people who wrote the option on purpose.
var idle = map[string]string{
	"sync":             "",
	"no_subtree_check": "",
	"subtree_check":    "file handles open nothing outside of their export",
	"async":            "every change is on the disks of most nodes before it is answered",
	"wdelay":           "writes that come together are stored together",
	"no_wdelay":        "writes that come together are stored together, and none waits for others",
	"hide":             insideIsSeen,
	"nohide":           insideIsSeen,
	"crossmnt":         insideIsSeen,
	"fsid":             "a volume has a number of its own, the same on all nodes",
	"mountpoint":       volumeIsThere,
	"mp":               volumeIsThere,
	"insecure_locks":   locksAsFiles,
	"secure_locks":     locksAsFiles,
	"no_auth_nlm":      locksAsFiles,
	"auth_nlm":         locksAsFiles,
	"acl":              "there are no access control lists",
	"no_acl":           "there are no access control lists",
	"pnfs":             "the node that serves a volume has its files",
	"no_pnfs":          "the node that serves a volume has its files",
	"reexport":         "a volume has files of its own only",
	"nordirplus":       "clients decide that, by the mount option nordirplus",
}

const (
	insideIsSeen  = "an export that lies within another is always seen from there, with its own client list"
	volumeIsThere = "a volume is served only where its files are"
	locksAsFiles  = "locks are always checked against the modes of the file"
)

// wayOut says of options that would change something, and cannot be had, what to do instead.
var wayOut = map[string]string{
	"refer":          "nothing refers clients to other servers: let them mount the other one",
	"replicas":       "clients need no list of servers, as the address moves to the node that serves",
	"security_label": "labels of SELinux are not stored: leave it out, and mount with context=",
}

// IsIdle reports whether an option is one of exports(5) that changes nothing here, and why, if that
// is worth a word.
func IsIdle(opt string) (why string, ok bool) {
	name, value, _ := strings.Cut(opt, "=")
	if name == "fsid" && isRoot(value) {
		return "", false
	}
	if opt == "xprtsec=none" {
		return "", true
	}
	why, ok = idle[name]
	return why, ok
}

// isRoot reports whether fsid= names the root that clients of the kernel's NFSv4 server see.
func isRoot(fsid string) bool { return fsid == "0" || fsid == "root" }

// cannot returns why an option of exports(5) cannot be had, or nil.
func cannot(opt string) error {
	name, value, _ := strings.Cut(opt, "=")
	switch {
	case name == "fsid" && isRoot(value):
		return fmt.Errorf("%s: clients mount every export by its whole path, with each version of NFS. For mounts of SERVER:/ to go on, export / instead of this folder, and the others by their paths below it", opt)
	case name == "xprtsec":
		return fmt.Errorf("%s: what clients send is not encrypted; let them come through a VPN, and leave the option out", opt)
	case wayOut[name] != "":
		return fmt.Errorf("%s: %s", opt, wayOut[name])
	}
	return nil
}

// DropIdle returns options without those that change nothing, and a line for each of these that is
// worth one.
func DropIdle(options []string) (rest, notes []string) {
	for _, opt := range options {
		why, drop := IsIdle(opt)
		if !drop {
			rest = append(rest, opt)
		} else if why != "" {
			notes = append(notes, fmt.Sprintf("%s changes nothing here: %s", opt, why))
		}
	}
	return rest, notes
}
