// Package ganesha reads ganesha.conf, the configuration of the NFS server in user space.
package ganesha

import (
	"path"
	"path/filepath"
	"slices"
	"strings"

	"holdfast/internal/cli/migrate"
)

// Source reads ganesha.conf and what it includes.
type Source struct{}

// Knows implements migrate.Source.
func (Source) Knows(name string) bool {
	return filepath.Ext(name) == ".conf" || strings.Contains(filepath.Base(name), "ganesha")
}

// Read implements migrate.Source.
func (Source) Read(name string, text []byte, open migrate.Open) *migrate.Setup {
	p := parser{setup: new(migrate.Setup), open: open, seen: map[string]bool{}}
	p.read(name, string(text))
	r := reader{setup: p.setup, defaults: new(block), core: new(block)}
	for _, b := range p.root.blocks {
		switch b.name {
		case "export_defaults":
			r.defaults = b
		case "nfs_core_param":
			r.core = b
		}
	}
	for _, b := range p.root.blocks {
		switch b.name {
		case "export":
			r.export(b)
		case "export_defaults":
		case "client":
			r.setup.Ask(b.place, "a CLIENT outside of an EXPORT counts for none")
		default:
			r.setup.LeftOut = append(r.setup.LeftOut, migrate.Word{Name: strings.ToUpper(b.name), Why: "it is about Ganesha itself"})
		}
	}
	if port := r.core.get("nfs_port"); port != nil && !slices.Equal(port.values, []string{"2049"}) {
		r.setup.Ask(port.place, "clients mount with port=%s: let them mount without, or add listen: IP:%[1]s to the volume", strings.Join(port.values, ", "))
	}
	return r.setup
}

// reader makes exports of blocks.
type reader struct {
	setup          *migrate.Setup
	defaults, core *block
}

// neutral are the settings of an export that change nothing here, each with the reason.
var neutral = map[string]string{
	"export_id":                    "exports have numbers of their own",
	"filesystem_id":                "exports have numbers of their own",
	"protocols":                    "NFS 3, 4.1 and 4.2 are served",
	"transports":                   "TCP is served",
	"maxread":                      sizes,
	"maxwrite":                     sizes,
	"prefread":                     sizes,
	"prefwrite":                    sizes,
	"prefreaddir":                  sizes,
	"attr_expiration_time":         caches,
	"trust_readdir_negative_cache": caches,
	"usecookieverifier":            caches,
	"manage_gids":                  "a user may be in more than 16 groups",
	"disable_acl":                  "there are no ACLs, only modes",
	"delegations":                  "delegations are a setting of the volume, and off unless it says `delegations: read` or `all`",
	"disabledircaching":            caches,
	"disablereaddirplus":           "clients choose how they list folders",
	"security_label":               "there are no labels of SELinux",
	"fsal":                         "the files are in the volume",
}

const (
	sizes  = "clients and nodes agree on sizes"
	caches = "the node that serves a volume has the truth"
)

// meaning are the settings that the rest of this package reads.
var meaning = []string{
	"path", "pseudo", "tag", "access_type", "squash", "sectype", "privilegedport",
	"anonymous_uid", "anonymous_gid", "clients",
}

// export makes an export of a block EXPORT.
func (r *reader) export(b *block) {
	e := migrate.Export{Place: b.place}
	if !r.paths(&e, b) {
		r.setup.Ask(b.place, "an EXPORT without a path that begins with a slash is left out")
		return
	}
	if b.broken || r.defaults.broken {
		e.Ask("not all that is said of it was understood")
		e.Held = true
	}
	r.sift(&e, b)
	r.sift(&e, r.defaults)
	for _, inner := range b.blocks {
		switch inner.name {
		case "client":
			r.sift(&e, inner)
			r.clients(&e, b, inner)
		case "fsal":
			e.Leave("FSAL", neutral["fsal"])
		default:
			e.Ask("%s was not understood", strings.ToUpper(inner.name))
		}
	}
	if !slices.ContainsFunc(e.Clients, func(c migrate.Client) bool { return c.Match == "*" }) {
		r.add(&e, migrate.Client{Place: b.place, Match: "*"}, b, r.defaults)
	}
	r.setup.Exports = append(r.setup.Exports, e)
}

// sift leaves out what is neutral in a block, and asks about what is not known.
func (r *reader) sift(e *migrate.Export, b *block) {
	for _, s := range b.settings {
		switch why := neutral[s.name]; {
		case why != "":
			e.Leave(s.spelled, why)
		case !slices.Contains(meaning, s.name):
			e.Remarks = append(e.Remarks, migrate.Remark{Place: s.place, Text: s.spelled + " was not understood", Asks: true})
		}
	}
}

// paths finds out what clients mount: the pseudo path with NFSv4, and with NFSv3 the folder itself,
// unless Ganesha is told otherwise. It reports whether there is such a path.
func (r *reader) paths(e *migrate.Export, b *block) bool {
	folder, pseudo := text(b.get("path")), text(b.get("pseudo"))
	protocols := list(first("protocols", b, r.defaults, r.core))
	serves := func(version string) bool {
		return len(protocols) == 0 || slices.ContainsFunc(protocols, func(p string) bool { return strings.HasSuffix(p, version) })
	}
	same := isTrue(r.core.get("mount_path_pseudo"))
	e.Path = pseudo
	if !path.IsAbs(pseudo) || !serves("4") && !same {
		e.Path = folder
	}
	if !path.IsAbs(e.Path) {
		return false
	}
	e.Path = path.Clean(e.Path)
	if folder != "" && path.Clean(folder) != e.Path {
		e.Tell("Ganesha has its files in %s", folder)
		if serves("3") && !same {
			e.Tell("NFSv3 clients mounted %s. Here all mount %s", folder, e.Path)
		}
	}
	if tag := text(b.get("tag")); tag != "" && serves("3") {
		e.Tell("NFSv3 clients may have mounted it as %s. Here all mount %s", tag, e.Path)
	}
	return true
}

// first returns the setting from the first block that has it, or nil.
func first(name string, blocks ...*block) *setting {
	for _, b := range blocks {
		if s := b.get(name); s != nil {
			return s
		}
	}
	return nil
}

// text returns the value of a setting that has one, or "".
func text(s *setting) string {
	if s == nil || len(s.values) == 0 {
		return ""
	}
	return s.values[0]
}

// list returns the values of a setting in lower case, also those that share their quotes.
func list(s *setting) []string {
	if s == nil {
		return nil
	}
	return strings.FieldsFunc(strings.ToLower(strings.Join(s.values, ",")), func(r rune) bool { return r == ',' || r == ' ' })
}

func isTrue(s *setting) bool {
	return slices.Contains([]string{"true", "yes", "on", "1"}, strings.ToLower(text(s)))
}
