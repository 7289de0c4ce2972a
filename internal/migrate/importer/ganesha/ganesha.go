// Package ganesha reads ganesha.conf, the configuration of the user-space NFS server NFS-Ganesha.
package ganesha

import (
	"path"
	"path/filepath"
	"slices"
	"strings"

	"holdfast/internal/migrate/importer"
	"holdfast/internal/wire/exportfs"
)

// Source reads ganesha.conf and the files that it includes.
type Source struct{}

// Recognizes implements importer.Source.
func (Source) Recognizes(name string) bool {
	return filepath.Ext(name) == ".conf" || strings.Contains(filepath.Base(name), "ganesha")
}

// Read implements importer.Source.
func (Source) Read(name string, text []byte, open importer.Open) *importer.Setup {
	p := parser{setup: new(importer.Setup), open: open, seen: map[string]bool{}}
	p.read(name, string(text))
	r := reader{setup: p.setup, defaults: new(block), core: new(block), ids: map[string]bool{}}
	for _, b := range p.root.blocks {
		switch b.name {
		case "export_defaults":
			r.defaults = b
		case "nfs_core_param":
			r.core = b
		case "nfsv4":
			b.Use()
			b.omit(ignoredServerSettings)
		case "log", "mdcache", "cacheinode", "vfs", "xfs":
			b.Omit("it configures Ganesha itself")
		}
	}
	r.core.Use()
	r.core.omit(ignoredServerSettings)
	r.defaults.Use()
	r.defaults.omit(ignoredSettings)
	r.checkValues(r.core)
	r.checkValues(r.defaults)
	for _, b := range p.root.blocks {
		if b.name == "export" {
			r.export(b)
		}
	}
	r.checkNested()
	if port := r.core.get("nfs_port"); port != nil && port.Value != "2049" {
		port.Ask("clients mount with this port; remove their mount option, or add listen: IP:%s to the volume", port.Value)
	}
	return r.setup
}

// reader converts blocks into exports.
type reader struct {
	// deniesRest means that an entry of the current export has denied all remaining clients.
	deniesRest     bool
	setup          *importer.Setup
	defaults, core *block
	ids            map[string]bool
	// withV3 and withV4 list the paths of the exports that serve these versions.
	withV3, withV4 []string
}

// ignoredSettings lists the export settings that have no effect in Holdfast, each with an
// explanation.
var ignoredSettings = map[string]string{
	"export_id":                    "Holdfast assigns its own export IDs",
	"filesystem_id":                "Holdfast assigns its own export IDs",
	"maxread":                      sizes,
	"maxwrite":                     sizes,
	"prefread":                     sizes,
	"prefwrite":                    sizes,
	"prefreaddir":                  sizes,
	"attr_expiration_time":         caches,
	"trust_readdir_negative_cache": caches,
	"usecookieverifier":            caches,
	"delegations":                  "delegations are a volume setting, and writable exports have none unless it has `delegations: read`",
	"disabledircaching":            caches,
	"disablereaddirplus":           "clients choose how to list directories",
}

// ignoredServerSettings is like ignoredSettings, for the blocks NFS_CORE_PARAM and NFSv4.
var ignoredServerSettings = map[string]string{
	"grace_period": grace, "graceless": grace, "recoverybackend": grace, "recoveryroot": grace, "clustered": grace,
	"lease_lifetime": "clients learn the lease time from the server", "nb_worker": "it configures Ganesha itself",
	"enable_nlm": ports, "mnt_port": ports, "nlm_port": ports, "delegations": ignoredSettings["delegations"],
	"minor_versions": versions, "rquota_port": ports,
}

const (
	versions = "Holdfast serves NFS 3, 4.0, 4.1 and 4.2"
	sizes    = "clients and nodes negotiate the sizes"
	caches   = "the node that serves a volume always has current data"
	grace    = "a volume keeps the state of its clients itself, so they have nothing to reclaim"
	ports    = "a volume serves all protocols on its NFS port, which NFSv3 clients find through the port mapper"
)

// omit omits the block's settings that are keys of reasons.
func (b *block) omit(reasons map[string]string) {
	for _, s := range b.settings {
		if why, ok := reasons[s.name]; ok {
			s.Omit(why)
		}
	}
}

// checkValues handles the settings of a block that have no effect with some values, and no
// equivalent with others.
func (r *reader) checkValues(b *block) {
	for i := range b.settings {
		s := &b.settings[i]
		only := func(allowed ...string) bool {
			return !slices.ContainsFunc(list(s), func(v string) bool { return !slices.Contains(allowed, v) })
		}
		switch s.name {
		case "protocols":
			s.Omit(versions)
			if !only("3", "4", "v3", "v4", "nfs3", "nfs4", "nfsv3", "nfsv4") {
				s.Ask("Holdfast serves only NFS 3, 4.0, 4.1 and 4.2")
			}
		case "transports":
			s.Omit("Holdfast serves TCP")
			if !only("tcp") {
				s.Ask("Holdfast serves only TCP; clients that mount with another transport must be changed")
			}
		case "disable_acl":
			s.Omit("ACLs are always enforced, and are stored as POSIX ACLs")
			if !s.Bool(true) {
				s.Ask("a copy over NFSv3 has only POSIX ACLs, so native NFSv4 ACLs and their denials would be lost; compare `nfs4_getfacl -R` on both servers")
			}
		case "security_label", "enable_rquota", "enable_udp":
			s.Omit("Holdfast does not have this feature")
			if s.Bool(false) {
				s.Ask("Holdfast does not have this feature")
			}
		case "access_type", "squash", "sectype", "privilegedport", "anonymous_uid", "anonymous_gid", "manage_gids":
			if b != r.core && b.get(s.name) == s {
				checkRight(s)
			}
		}
	}
}

// export converts an EXPORT block into an export.
func (r *reader) export(b *block) {
	e := importer.Export{Position: b.place}
	b.Use()
	if !r.paths(&e, b) {
		b.Ask("omitted, because it has no absolute path")
		return
	}
	if b.broken || r.defaults.broken {
		e.Ask("some settings of this export could not be parsed")
		e.Held = true
	}
	b.omit(ignoredSettings)
	r.checkValues(b)
	r.checkServed(&e, b)
	r.deniesRest = false
	clients := b.inner("client")
	if len(clients) == 0 {
		if clients = r.defaults.inner("client"); len(clients) > 0 {
			e.Ask("the clients come from EXPORT_DEFAULTS, where Ganesha 4 ignores them; check that they had this access")
		}
	}
	for _, client := range clients {
		client.Use()
		client.omit(ignoredSettings)
		r.checkValues(client)
		r.clients(&e, b, client)
		for _, version := range []string{"3", "4"} {
			if r.serves(version, b) && !r.serves(version, client, b) {
				e.Ask("the entry in line %d denied NFSv%s to its clients, but Holdfast gives them the same access with every version", client.place.Line, version)
			}
		}
	}
	e.Origin = path.Join("/local", e.Dir)
	for _, fsal := range b.inner("fsal") {
		fsal.Use()
		if name := fsal.get("name"); name != nil && !slices.Contains([]string{"vfs", "xfs"}, strings.ToLower(name.Value)) {
			e.Note("the files are stored in %s, so copy them from a mount of the old server", name.Value)
			fsal.Omit("the files are stored in the volume")
			// The same path in another of its file systems is another directory.
			e.Origin = path.Join("/", strings.ToLower(name.Value)+":"+text(fsal.get("volume"))+text(fsal.get("filesystem")), e.Dir)
			e.Dir = ""
		}
	}
	if !r.deniesRest && !slices.ContainsFunc(e.Clients, func(c importer.Client) bool { return c.Match == "*" }) {
		r.add(&e, importer.Client{Position: b.place, Match: "*"}, b, r.defaults)
	}
	if len(e.Clients) == 0 {
		e.Ask("no client has access to this export")
	}
	r.setup.Exports = append(r.setup.Exports, e)
}

// serves reports whether a version of NFS is enabled in the given blocks, most specific first.
func (r *reader) serves(version string, blocks ...*block) bool {
	has := func(s *setting) bool {
		return len(list(s)) == 0 || slices.ContainsFunc(list(s), func(p string) bool { return strings.HasSuffix(p, version) })
	}
	return has(first("protocols", append(blocks, r.defaults)...)) && has(r.core.get("protocols"))
}

// checkServed asks about an export that Ganesha logs as invalid, and runs without.
func (r *reader) checkServed(e *importer.Export, b *block) {
	id, why := text(b.get("export_id")), ""
	switch v3, v4 := r.serves("3", b), r.serves("4", b); {
	case id == "" || r.ids[id]:
		why = "it has no Export_Id of its own"
	case len(b.inner("fsal")) == 0:
		why = "it has no FSAL"
	case b.get("path") == nil:
		why = "it has no Path"
	case v4 && !path.IsAbs(text(b.get("pseudo"))):
		why = "NFSv4 needs an absolute Pseudo"
	case !v3 && !v4:
		why = "none of its versions of NFS is enabled"
	case slices.Contains(r.withV3, e.Path) || slices.Contains(r.withV4, e.Path):
		e.Ask("an earlier export has the same path, so Ganesha did not give these clients the access of both; check the combined list")
	}
	r.ids[id] = true
	if why != "" {
		e.Ask("Ganesha did not serve this export, because %s; remove it unless these clients should get access", why)
	}
	if r.serves("3", b) {
		r.withV3 = append(r.withV3, e.Path)
	}
	if r.serves("4", b) {
		r.withV4 = append(r.withV4, e.Path)
	}
}

// checkNested notes how clients reached the exports that lie in others. With NFSv3, they stay in
// the export that they have mounted. With NFSv4, every export on the way must admit them.
func (r *reader) checkNested() {
	for i := range r.setup.Exports {
		e := &r.setup.Exports[i]
		e.AdmitsOuterClients = slices.ContainsFunc(r.withV3, func(outer string) bool { return exportfs.IsBelow(e.Path, outer) })
		e.NeedsOuterAccess = slices.Contains(r.withV4, e.Path)
	}
}

// inner returns the blocks with the given name that b contains directly.
func (b *block) inner(name string) []*block {
	return slices.DeleteFunc(slices.Clone(b.blocks), func(in *block) bool { return in.name != name })
}

// paths sets e.Path to the path that clients mount, and reports whether the block has such a path.
// NFSv4 clients mount the pseudo path. NFSv3 clients mount the directory itself, unless
// Mount_Path_Pseudo is set.
func (r *reader) paths(e *importer.Export, b *block) bool {
	dir := text(b.get("path"))
	pseudo := text(b.get("pseudo"))
	serves := func(version string) bool { return r.serves(version, b) }
	same := isTrue(r.core.get("mount_path_pseudo"))
	e.Path = pseudo
	if !path.IsAbs(pseudo) || (!serves("4") && !same) {
		e.Path = dir
	}
	if !path.IsAbs(e.Path) {
		return false
	}
	e.Path = path.Clean(e.Path)
	e.Dir = e.Path
	if dir != "" && path.Clean(dir) != e.Path {
		e.Dir = path.Clean(dir)
		e.Note("Ganesha stores this export's files in %s", dir)
		if serves("3") && !same {
			e.Ask("NFSv3 clients mounted %s; change them to mount %s, like NFSv4 clients", dir, e.Path)
		}
	}
	if tag := b.get("tag"); tag != nil && serves("3") {
		tag.Ask("change any NFSv3 clients that mount this tag to mount %s", e.Path)
	} else if tag != nil {
		tag.Omit("only NFSv3 clients use tags")
	}
	if pseudo != "" && path.Clean(pseudo) != e.Path {
		e.Note("the pseudo path %s is not used; clients mount %s", pseudo, e.Path)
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

// text returns the value of a setting that takes one, or "".
func text(s *setting) string {
	if s == nil || len(s.values) == 0 {
		return ""
	}
	if len(s.values) > 1 {
		s.Ask("expected a single value")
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

func isTrue(s *setting) bool { return s != nil && s.Bool(false) }
