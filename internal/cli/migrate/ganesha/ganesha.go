// Package ganesha reads ganesha.conf, the configuration of the user-space NFS server NFS-Ganesha.
package ganesha

import (
	"path"
	"path/filepath"
	"slices"
	"strings"

	"holdfast/internal/cli/migrate"
)

// Source reads ganesha.conf and the files that it includes.
type Source struct{}

// Recognizes implements migrate.Source.
func (Source) Recognizes(name string) bool {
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
			r.setup.Ask(b.place, "a CLIENT block outside an EXPORT block has no effect")
		default:
			r.setup.Omitted = append(r.setup.Omitted, migrate.Omission{Name: strings.ToUpper(b.name), Why: "it configures Ganesha itself"})
		}
	}
	if port := r.core.get("nfs_port"); port != nil && !slices.Equal(port.values, []string{"2049"}) {
		r.setup.Ask(port.place, "clients mount with port=%s; remove that mount option, or add listen: IP:%[1]s to the volume", strings.Join(port.values, ", "))
	}
	return r.setup
}

// reader converts blocks into exports.
type reader struct {
	setup          *migrate.Setup
	defaults, core *block
}

// ignoredSettings lists the export settings that have no effect in Holdfast, each with an
// explanation.
var ignoredSettings = map[string]string{
	"export_id":                    "Holdfast assigns its own export IDs",
	"filesystem_id":                "Holdfast assigns its own export IDs",
	"protocols":                    "Holdfast serves NFS 3, 4.1 and 4.2",
	"transports":                   "Holdfast serves TCP",
	"maxread":                      sizes,
	"maxwrite":                     sizes,
	"prefread":                     sizes,
	"prefwrite":                    sizes,
	"prefreaddir":                  sizes,
	"attr_expiration_time":         caches,
	"trust_readdir_negative_cache": caches,
	"usecookieverifier":            caches,
	"manage_gids":                  "a user may be in more than 16 Unix groups",
	"disable_acl":                  "Holdfast supports only mode bits, not ACLs",
	"delegations":                  "delegations are a volume setting, and are off unless it has `delegations: read` or `all`",
	"disabledircaching":            caches,
	"disablereaddirplus":           "clients choose how to list directories",
	"security_label":               "SELinux labels are not supported",
	"fsal":                         "the files are stored in the volume",
}

const (
	sizes  = "clients and nodes negotiate the sizes"
	caches = "the node that serves a volume always has current data"
)

// knownSettings lists the settings that the rest of this package reads.
var knownSettings = []string{
	"path", "pseudo", "tag", "access_type", "squash", "sectype", "privilegedport",
	"anonymous_uid", "anonymous_gid", "clients",
}

// export converts an EXPORT block into an export.
func (r *reader) export(b *block) {
	e := migrate.Export{Position: b.place}
	if !r.paths(&e, b) {
		r.setup.Ask(b.place, "an EXPORT block without an absolute path was omitted")
		return
	}
	if b.broken || r.defaults.broken {
		e.Ask("some settings of this export could not be parsed")
		e.Held = true
	}
	r.checkSettings(&e, b)
	r.checkSettings(&e, r.defaults)
	for _, inner := range b.blocks {
		switch inner.name {
		case "client":
			r.checkSettings(&e, inner)
			r.clients(&e, b, inner)
		case "fsal":
			e.Omit("FSAL", ignoredSettings["fsal"])
		default:
			e.Ask("%s was not recognized", strings.ToUpper(inner.name))
		}
	}
	if !slices.ContainsFunc(e.Clients, func(c migrate.Client) bool { return c.Match == "*" }) {
		r.add(&e, migrate.Client{Position: b.place, Match: "*"}, b, r.defaults)
	}
	r.setup.Exports = append(r.setup.Exports, e)
}

// checkSettings records a block's ignored settings as omitted, and adds a remark for each unknown
// setting.
func (r *reader) checkSettings(e *migrate.Export, b *block) {
	for _, s := range b.settings {
		switch why := ignoredSettings[s.name]; {
		case why != "":
			e.Omit(s.originalName, why)
		case !slices.Contains(knownSettings, s.name):
			e.Remarks = append(e.Remarks, migrate.Remark{Position: s.place, Text: s.originalName + " was not recognized", NeedsDecision: true})
		}
	}
}

// paths sets e.Path to the path that clients mount, and reports whether the block has such a path.
// NFSv4 clients mount the pseudo path. NFSv3 clients mount the directory itself, unless
// Mount_Path_Pseudo is set.
func (r *reader) paths(e *migrate.Export, b *block) bool {
	dir, pseudo := text(b.get("path")), text(b.get("pseudo"))
	protocols := list(first("protocols", b, r.defaults, r.core))
	serves := func(version string) bool {
		return len(protocols) == 0 || slices.ContainsFunc(protocols, func(p string) bool { return strings.HasSuffix(p, version) })
	}
	same := isTrue(r.core.get("mount_path_pseudo"))
	e.Path = pseudo
	if !path.IsAbs(pseudo) || !serves("4") && !same {
		e.Path = dir
	}
	if !path.IsAbs(e.Path) {
		return false
	}
	e.Path = path.Clean(e.Path)
	if dir != "" && path.Clean(dir) != e.Path {
		e.Note("Ganesha stores this export's files in %s", dir)
		if serves("3") && !same {
			e.Note("NFSv3 clients mounted %s. With Holdfast, all clients mount %s", dir, e.Path)
		}
	}
	if tag := text(b.get("tag")); tag != "" && serves("3") {
		e.Note("NFSv3 clients may have mounted this export as %s. With Holdfast, all clients mount %s", tag, e.Path)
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

// text returns the first value of a setting, or "".
func text(s *setting) string {
	if s == nil || len(s.values) == 0 {
		return ""
	}
	return s.values[0]
}

// list returns the values of a setting in lower case. It also splits values that share one pair of
// quotes.
func list(s *setting) []string {
	if s == nil {
		return nil
	}
	return strings.FieldsFunc(strings.ToLower(strings.Join(s.values, ",")), func(r rune) bool { return r == ',' || r == ' ' })
}

func isTrue(s *setting) bool {
	return slices.Contains([]string{"true", "yes", "on", "1"}, strings.ToLower(text(s)))
}
