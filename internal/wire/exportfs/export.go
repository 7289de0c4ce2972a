// Package exportfs is the language of exports: client lists and options in the syntax of
// exports(5), quotas, and rules for Kerberos principals. It imports nothing of Holdfast, so that
// the configuration, the leader and the state machine can share it.
package exportfs

import (
	"errors"
	"fmt"
	"hash/fnv"
	"path"
	"slices"
	"strconv"
	"strings"
)

// anonymousID is the default UID and GID of squashed callers: the user nobody, as in exports(5).
const anonymousID = 65534

// noExport is the export ID of a Rule that only serves to examine options. ID never returns it.
const noExport = 0

// Export is the configuration of one exported directory.
type Export struct {
	Path    string // absolute and clean
	Clients []Client
	// UID, GID and Mode apply to the directory when the volume creates it. Clients may change them
	// later.
	UID, GID, Mode uint32
	// NFS4Root means that NFSv4 clients see this export as /.
	NFS4Root bool
	Quota    Quota
	Traits   Traits
}

// Client is one entry of an export's client list.
type Client struct {
	Match   Match
	Options Options
}

// Options specifies what the clients of an entry may do, and under which identity. The zero value
// is not useful; see DefaultOptions.
type Options struct {
	// ReadOnly and Squash are the most permissive values of any flavor in Security.
	ReadOnly         bool
	Squash           SquashMode
	AnonUID, AnonGID uint32
	// Security holds sec= and xprtsec=.
	Security Security
	// Insecure admits requests from unprivileged ports, which lets any user on a client impersonate
	// another user. The default, "secure", requires a port below 1024, which only root can use.
	Insecure bool
	// NamedGroups is no_manage_gids. Users belong only to the groups listed in their calls, at most
	// 16. Otherwise the serving node looks up their other groups.
	NamedGroups bool
	// NoSnapshotDir is no_snapdir, which takes .snapshot away from the clients.
	NoSnapshotDir bool
}

// IsPrivilegedPort reports whether only root can send from a port, as the option secure demands.
// Port 0 is not a real port, and so proves no privilege.
func IsPrivilegedPort(port uint16) bool {
	const firstUnprivilegedPort = 1024 // IPPORT_RESERVED
	return port > 0 && port < firstUnprivilegedPort
}

// DefaultOptions returns the defaults of exports(5): read-only, with root squashed to the user
// nobody.
func DefaultOptions() Options {
	return Options{ReadOnly: true, Squash: SquashRoot, AnonUID: anonymousID, AnonGID: anonymousID}
}

// ErrUnknownOption is returned by ParseOptions for a word that is not an export option.
var ErrUnknownOption = errors.New("unknown export option")

// OptionNames lists every option that ParseOptions knows, for suggestions in messages.
var OptionNames = func() []string {
	names := []string{
		"ro", "rw", "root_squash", "no_root_squash", "all_squash", "no_all_squash", "anonuid=N", "anongid=N",
		"sec=" + strings.Join(flavorNames[1:], ":"), "xprtsec=" + strings.Join(transportNames[:], ":"),
	}
	for _, s := range switches {
		names = append(names, s.off, s.on)
	}
	return append(names, "sync", "no_subtree_check")
}()

// switches lists the boolean options. Parsing, printing, comparison and the option lists in
// messages and help texts are all driven by this table.
var switches = []optionSwitch{
	{off: "secure", on: "insecure", field: func(o *Options) *bool { return &o.Insecure }, grants: moreRights},
	{
		off:    "manage_gids",
		on:     "no_manage_gids",
		field:  func(o *Options) *bool { return &o.NamedGroups },
		grants: fewerRights,
	},
	{off: "snapdir", on: "no_snapdir", field: func(o *Options) *bool { return &o.NoSnapshotDir }, grants: fewerRights},
}

type optionSwitch struct {
	off, on string // as exports(5) spells them; off is the default
	field   func(*Options) *bool
	grants  grant
}

// grant states whether an option gives clients more or fewer rights.
type grant int

const (
	fewerRights grant = iota
	moreRights
)

// setSwitch applies opt if it is listed in switches, and reports whether it was listed. These are
// the boolean options, such as secure and insecure.
func (o *Options) setSwitch(opt string) bool {
	for i := range switches {
		if s := &switches[i]; opt == s.on || opt == s.off {
			*s.field(o) = opt == s.on
			return true
		}
	}
	return false
}

// grantsLess reports whether a boolean option in o denies clients something that other allows.
func (o Options) grantsLess(other Options) bool {
	return slices.ContainsFunc(switches, func(s optionSwitch) bool {
		mine := *s.field(&o)
		theirs := *s.field(&other)
		if s.grants == fewerRights {
			return mine && !theirs
		}
		return theirs && !mine
	})
}

// ParseOptions parses export options in the syntax of exports(5). Later options override earlier
// options, except that only no_all_squash overrides all_squash. The options for writing and
// squashing apply to the flavors of the preceding sec=, and to flavors that are first named later.
// Options for which IsIgnored is true are accepted.
func ParseOptions(options []string) (Options, error) {
	p := parser{Options: DefaultOptions()}
	var errs []error
	for _, opt := range options {
		if err := p.set(opt); err != nil {
			errs = append(errs, err)
		}
	}

	p.SetGrants(p.grants)
	return p.Options, errors.Join(errs...)
}

// parser holds the options so far.
type parser struct {
	Options
	grants         []Grant
	currentFlavors []Flavor // those of the last sec=
}

// set applies one option.
func (p *parser) set(opt string) error {
	if _, ok := IsIgnored(opt); ok {
		return nil
	}
	if err := checkSupported(opt); err != nil {
		return err
	}

	name, value, _ := strings.Cut(opt, "=")
	switch name {
	case "anonuid":
		return parseID(opt, value, &p.AnonUID)
	case "anongid":
		return parseID(opt, value, &p.AnonGID)
	case "sec":
		return p.setFlavors(value)
	case "xprtsec":
		return p.setTransports(value)
	}

	// Rights apply to the flavors of the last sec=, and are the defaults for those named later.
	if applied := setRights(opt, &p.ReadOnly, &p.Squash); applied {
		for i := range p.grants {
			grant := &p.grants[i]
			if slices.Contains(p.currentFlavors, grant.Flavor) {
				setRights(opt, &grant.ReadOnly, &grant.Squash)
			}
		}
		return nil
	}

	if applied := p.setSwitch(opt); !applied {
		return fmt.Errorf("%w %q; valid options are %s", ErrUnknownOption, opt, strings.Join(OptionNames, ", "))
	}
	return nil
}

// setRights applies opt to readOnly and squash if it is an option for writing or squashing, which
// are the options that can differ between flavors. It reports whether opt is such an option. Only
// no_all_squash undoes all_squash.
func setRights(opt string, readOnly *bool, squash *SquashMode) bool {
	switch opt {
	case "ro", "rw":
		*readOnly = opt == "ro"
	case "all_squash":
		*squash = SquashAll
	case "no_all_squash":
		if *squash == SquashAll {
			*squash = SquashRoot
		}
	case "root_squash":
		if *squash != SquashAll {
			*squash = SquashRoot
		}
	case "no_root_squash":
		if *squash != SquashAll {
			*squash = SquashNone
		}
	default:
		return false
	}
	return true
}

func parseID(opt, value string, id *uint32) error {
	n, err := strconv.ParseUint(value, 10, 32)
	if err != nil {
		return fmt.Errorf("%s: expected a number from 0 to 4294967295 after the equals sign", opt)
	}
	*id = uint32(n)
	return nil
}

// Strings returns o in the form that ParseOptions accepts, omitting default anonymous IDs.
func (o Options) Strings() []string {
	options := o.securityStrings()
	if o.AnonUID != anonymousID {
		options = append(options, fmt.Sprintf("anonuid=%d", o.AnonUID))
	}
	if o.AnonGID != anonymousID {
		options = append(options, fmt.Sprintf("anongid=%d", o.AnonGID))
	}
	for i := range switches {
		if *switches[i].field(&o) {
			options = append(options, switches[i].on)
		}
	}
	return options
}

// WithoutWrites returns o with read-only access for all flavors.
func (o Options) WithoutWrites() Options {
	o.ReadOnly = true
	for i := range o.Security.Grants {
		grant := &o.Security.Grants[i]
		grant.ReadOnly = grant.Flavor != 0 // unused elements stay zero
	}
	return o
}

// Rule converts o to a rule for an export.
func (o Options) Rule(export uint32) Rule {
	rule := Rule{
		Export:        export,
		ReadOnly:      o.ReadOnly,
		Squash:        o.Squash,
		AnonUID:       o.AnonUID,
		AnonGID:       o.AnonGID,
		NamedGroups:   o.NamedGroups,
		NoSnapshotDir: o.NoSnapshotDir,
		Security:      o.Security,
	}
	if slices.Equal(o.Security.Flavors(), []Flavor{FlavorNone}) {
		// With only sec=none, every caller is anonymous.
		rule.Squash = SquashAll
	}
	return rule
}

// String returns c in the syntax of exports(5).
func (c Client) String() string {
	return c.Match.String() + "(" + strings.Join(c.Options.Strings(), ",") + ")"
}

// maxPathBytes is the longest path that an NFSv3 client can mount (MNTPATHLEN, RFC 1813 section
// 5.1.4).
const maxPathBytes = 1024

const (
	maxNameBytes = 255   // of one component of a path
	maxExports   = 16384 // of a volume
)

// CheckPath returns an error if dir is not a valid export path.
func CheckPath(dir string) error {
	switch {
	case !path.IsAbs(dir):
		return fmt.Errorf("export path %q must start with a slash", dir)
	case path.Clean(dir) != dir:
		return fmt.Errorf("export path %q must be written as %q", dir, path.Clean(dir))
	case len(dir) > maxPathBytes:
		return fmt.Errorf("export path of %d bytes: NFSv3 clients can mount at most %d", len(dir), maxPathBytes)
	case strings.ContainsRune(dir, 0):
		return fmt.Errorf("export path %q contains a NUL", dir)
	}

	for name := range strings.SplitSeq(dir, "/") {
		if len(name) > maxNameBytes {
			return fmt.Errorf("export path has a component of %d bytes; at most %d are allowed",
				len(name), maxNameBytes)
		}
	}
	return nil
}

// Check returns an error if the exports cannot be served together.
func Check(exports []Export) error {
	paths := make([]string, len(exports))
	for i := range exports {
		paths[i] = exports[i].Path
	}
	return CheckPaths(paths)
}

// CheckPaths validates the paths of a volume's exports. It rejects too many, an invalid path, a
// duplicate, and two paths with the same ID (about one chance in 2^32 per pair).
func CheckPaths(paths []string) error {
	if len(paths) > maxExports {
		return fmt.Errorf("%d exports, limit %d", len(paths), maxExports)
	}

	var errs []error
	seen := make(map[uint32]string, len(paths))
	for _, dir := range paths {
		other := seen[ID(dir)]
		err := CheckPath(dir)
		switch {
		case err != nil:
			errs = append(errs, err)
		case other == dir:
			errs = append(errs, fmt.Errorf("export %s is listed twice", dir))
		case other != "":
			errs = append(errs, fmt.Errorf("%q and %q have the same ID; rename one of them", other, dir))
		}
		seen[ID(dir)] = dir
	}
	return errors.Join(errs...)
}

// IsBelow reports whether path is strictly below dir. Both must be clean.
func IsBelow(path, dir string) bool {
	if dir == "/" {
		return path != "/"
	}
	return len(path) > len(dir) && path[len(dir)] == '/' && strings.HasPrefix(path, dir)
}

// ID returns the ID of the export at path, which is part of its file handles. It depends only
// on the path and is never 0.
func ID(path string) uint32 {
	h := fnv.New32a()
	_, _ = h.Write([]byte(path)) // a hash never fails
	return max(h.Sum32(), 1)
}
