package export

import (
	"errors"
	"fmt"
	"path"
	"slices"
	"strconv"
	"strings"

	"holdfast/internal/volume"
)

// anonymousID is the user and group of squashed callers unless an export names others: nobody, as
// with exports(5).
const anonymousID = 65534

// Export is one exported folder as the configuration has it.
type Export struct {
	Path    string // absolute and clean
	Clients []Client
	// UID, GID and Mode are those of the folder when the volume first makes it; later they are what
	// clients set.
	UID, GID, Mode uint32
}

// Client is one entry of an export's client list.
type Client struct {
	Match   Match
	Options Options
}

// Options are what the clients of an entry may do, and as whom. The zero value is not useful: see
// DefaultOptions.
type Options struct {
	ReadOnly         bool
	Squash           volume.SquashMode
	AnonUID, AnonGID uint32
	// NoAuth is sec=none: what callers say about who they are is ignored, and all of them are the
	// anonymous user.
	NoAuth bool
	// Insecure lets in what comes from ports that every user of a client may use, and so whoever
	// says that he is another one. The default is "secure": ports below 1024, which only root may
	// use.
	Insecure bool
	// NamedGroups is no_manage_gids: users are in the 16 groups at most that their calls name.
	// Otherwise the others are looked up on the node that serves.
	NamedGroups bool
}

// DefaultOptions are those of exports(5): read-only, root squashed to nobody.
func DefaultOptions() Options {
	return Options{ReadOnly: true, Squash: volume.SquashRoot, AnonUID: anonymousID, AnonGID: anonymousID}
}

// ErrUnknownOption is returned by ParseOptions for a word that is no export option at all.
var ErrUnknownOption = errors.New("unknown export option")

// OptionNames lists every option that ParseOptions knows, for messages that propose one.
var OptionNames = func() []string {
	names := []string{"ro", "rw", "root_squash", "no_root_squash", "all_squash", "no_all_squash", "anonuid=N", "anongid=N"}
	for _, s := range switches {
		names = append(names, s.off, s.on)
	}
	return append(names, "sync", "no_subtree_check")
}()

// switches are the options that an entry has or has not. Parsing, printing, comparing and the lists
// in messages and help texts follow from this table.
var switches = []optionSwitch{
	{off: "sec=sys", on: "sec=none", field: func(o *Options) *bool { return &o.NoAuth }, grants: same},
	{off: "secure", on: "insecure", field: func(o *Options) *bool { return &o.Insecure }, grants: more},
	{off: "manage_gids", on: "no_manage_gids", field: func(o *Options) *bool { return &o.NamedGroups }, grants: less},
}

type optionSwitch struct {
	off, on string // as exports(5) spells them; off is the default
	field   func(*Options) *bool
	grants  grant
}

// grant says what clients may do with an option that they may not without it, or the other way
// round.
type grant int

const (
	less grant = iota - 1
	same       // or Options.rule says it
	more
)

// flip sets what an option says, if it is one of switches.
func (o *Options) flip(opt string) bool {
	for i := range switches {
		if s := &switches[i]; opt == s.on || opt == s.off {
			*s.field(o) = opt == s.on
			return true
		}
	}
	return false
}

// grantsLess reports whether a switch keeps clients from something that they may do with other.
func (o Options) grantsLess(other Options) bool {
	return slices.ContainsFunc(switches, func(s optionSwitch) bool {
		mine, theirs := *s.field(&o), *s.field(&other)
		return mine != theirs && (s.grants == less && mine || s.grants == more && theirs)
	})
}

// ParseOptions parses export options as exports(5) spells them. Later ones override earlier ones,
// but all_squash, which only no_all_squash takes back. Those for which IsIdle is true are accepted.
func ParseOptions(options []string) (Options, error) {
	o := DefaultOptions()
	var errs []error
	for _, opt := range options {
		if err := o.set(opt); err != nil {
			errs = append(errs, err)
		}
	}
	return o, errors.Join(errs...)
}

func (o *Options) set(opt string) error {
	if _, ok := IsIdle(opt); ok {
		return nil
	}
	if err := cannot(opt); err != nil {
		return err
	}
	name, value, _ := strings.Cut(opt, "=")
	switch name {
	case "anonuid":
		return parseID(opt, value, &o.AnonUID)
	case "anongid":
		return parseID(opt, value, &o.AnonGID)
	case "sec":
		if strings.Contains(value, "krb5") {
			return fmt.Errorf("%s: Kerberos is not supported; use sec=sys", opt)
		}
	}
	switch opt {
	case "ro":
		o.ReadOnly = true
	case "rw":
		o.ReadOnly = false
	case "root_squash":
		o.squashRoot(volume.SquashRoot)
	case "no_root_squash":
		o.squashRoot(volume.SquashNone)
	case "all_squash":
		o.Squash = volume.SquashAll
	case "no_all_squash":
		if o.Squash == volume.SquashAll {
			o.Squash = volume.SquashRoot
		}
	default:
		if o.flip(opt) {
			return nil
		}
		return fmt.Errorf("%w %q; known are %s", ErrUnknownOption, opt, strings.Join(OptionNames, ", "))
	}
	return nil
}

// squashRoot sets what becomes of root, unless everybody is squashed.
func (o *Options) squashRoot(mode volume.SquashMode) {
	if o.Squash != volume.SquashAll {
		o.Squash = mode
	}
}

func parseID(opt, value string, id *uint32) error {
	n, err := strconv.ParseUint(value, 10, 32)
	if err != nil {
		return fmt.Errorf("%s: want a number from 0 to 4294967295 after the equals sign", opt)
	}
	*id = uint32(n)
	return nil
}

// Strings returns o as ParseOptions reads it; defaults of identities are left out.
func (o Options) Strings() []string {
	s := []string{"rw"}
	if o.ReadOnly {
		s[0] = "ro"
	}
	s = append(s, [...]string{volume.SquashRoot: "root_squash", volume.SquashNone: "no_root_squash", volume.SquashAll: "all_squash"}[o.Squash])
	if o.AnonUID != anonymousID {
		s = append(s, fmt.Sprintf("anonuid=%d", o.AnonUID))
	}
	if o.AnonGID != anonymousID {
		s = append(s, fmt.Sprintf("anongid=%d", o.AnonGID))
	}
	for i := range switches {
		if *switches[i].field(&o) {
			s = append(s, switches[i].on)
		}
	}
	return s
}

// rule returns what o means for an export.
func (o Options) rule(export uint32) volume.Rule {
	r := volume.Rule{Export: export, ReadOnly: o.ReadOnly, Squash: o.Squash, AnonUID: o.AnonUID, AnonGID: o.AnonGID, NamedGroups: o.NamedGroups}
	if o.NoAuth {
		r.Squash = volume.SquashAll
	}
	return r
}

// String returns c as exports(5) has it.
func (c Client) String() string {
	return c.Match.String() + "(" + strings.Join(c.Options.Strings(), ",") + ")"
}

// maxPathBytes is what an NFSv3 client can mount (MNTPATHLEN, RFC 1813 section 5.1.4).
const maxPathBytes = 1024

// CheckPath reports why p cannot be the path of an export, or nil.
func CheckPath(p string) error {
	switch {
	case !path.IsAbs(p):
		return fmt.Errorf("export path %q must begin with a slash", p)
	case path.Clean(p) != p:
		return fmt.Errorf("export path %q must be written as %q", p, path.Clean(p))
	case len(p) > maxPathBytes:
		return fmt.Errorf("export path of %d bytes: NFSv3 clients can mount at most %d", len(p), maxPathBytes)
	case strings.ContainsRune(p, 0):
		return fmt.Errorf("export path %q contains a NUL", p)
	}
	for _, name := range strings.Split(p, "/") {
		if len(name) > volume.MaxNameBytes {
			return fmt.Errorf("export path has a component of %d bytes; at most %d are allowed", len(name), volume.MaxNameBytes)
		}
	}
	return nil
}

// Check reports why exports cannot be served together, or nil.
func Check(exports []Export) error {
	var errs []error
	for i, e := range exports {
		if err := CheckPath(e.Path); err != nil {
			errs = append(errs, err)
			continue
		}
		if slices.ContainsFunc(exports[:i], func(o Export) bool { return o.Path == e.Path }) {
			errs = append(errs, fmt.Errorf("export %s is there twice", e.Path))
		}
	}
	return errors.Join(errs...)
}
