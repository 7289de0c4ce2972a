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
	parser := parser{setup: new(importer.Setup), open: open, filesRead: map[string]bool{}}
	parser.read(name, string(text))

	reader := reader{setup: parser.setup, defaults: new(block), core: new(block), seenExportIDs: map[string]bool{}}
	for _, section := range parser.root.blocks {
		switch section.name {
		case "export_defaults":
			reader.defaults = section
		case "nfs_core_param":
			reader.core = section
		case "nfsv4":
			section.Use()
			section.omit(ignoredServerSettings)
		case "nfs_krb5":
			// An export that accepts Kerberos asks for the keytab.
			section.Omit("Kerberos is on for the exports that ask for it")
		case "log", "mdcache", "cacheinode", "vfs", "xfs", "ceph", "gluster", "rgw", "rados_urls":
			section.Omit("it configures Ganesha itself")
		case "rados_kv":
			section.Omit(reasonGrace)
		}
	}

	reader.core.Use()
	reader.core.omit(ignoredServerSettings)
	reader.defaults.Use()
	reader.defaults.omit(ignoredSettings)
	reader.checkValues(reader.core)
	reader.checkValues(reader.defaults)

	// The exports come last, because they depend on the blocks above, wherever those are in the
	// file.
	for _, section := range parser.root.blocks {
		if section.name == "export" {
			reader.export(section)
		}
	}
	reader.checkNested()

	if port := reader.core.get("nfs_port"); port != nil && port.Value != "2049" {
		port.Ask("clients mount with this port; remove their mount option, or add listen: IP:%s to the volume",
			port.Value)
	}
	return reader.setup
}

// reader converts blocks into exports.
type reader struct {
	// deniesRest means that an entry of the current export has denied all remaining clients.
	deniesRest     bool
	setup          *importer.Setup
	defaults, core *block
	seenExportIDs  map[string]bool // the values of Export_Id so far
	// v3Paths and v4Paths list the paths of the exports that serve these versions.
	v3Paths, v4Paths []string
}

// ignoredSettings lists the export settings that have no effect in Holdfast, each with an
// explanation.
var ignoredSettings = map[string]string{
	"export_id":                    "Holdfast assigns its own export IDs",
	"filesystem_id":                "Holdfast assigns its own export IDs",
	"maxread":                      reasonSizes,
	"maxwrite":                     reasonSizes,
	"prefread":                     reasonSizes,
	"prefwrite":                    reasonSizes,
	"prefreaddir":                  reasonSizes,
	"attr_expiration_time":         reasonCaches,
	"trust_readdir_negative_cache": reasonCaches,
	"usecookieverifier":            reasonCaches,
	"delegations": "delegations are a volume setting, and writable exports have none unless it has " +
		"`delegations: old` or `read`",
	"disabledircaching":  reasonCaches,
	"disablereaddirplus": "clients choose how to list directories",
}

// ignoredServerSettings is like ignoredSettings, for the blocks NFS_CORE_PARAM and NFSv4.
var ignoredServerSettings = map[string]string{
	"grace_period":           reasonGrace,
	"graceless":              reasonGrace,
	"recoverybackend":        reasonGrace,
	"recoveryroot":           reasonGrace,
	"clustered":              reasonGrace,
	"lease_lifetime":         "clients learn the lease time from the server",
	"nb_worker":              reasonInternal,
	"plugins_dir":            reasonInternal,
	"enable_nfs_stats":       reasonInternal,
	"manage_gids_expiration": reasonInternal,
	"enable_nlm":             reasonPorts,
	"mnt_port":               reasonPorts,
	"nlm_port":               reasonPorts,
	"delegations":            ignoredSettings["delegations"],
	"minor_versions":         reasonVersions,
	"rquota_port":            reasonPorts,
	"only_numeric_owners":    reasonOwners,
	"allow_numeric_owners":   reasonOwners,
	"enable_rquota":          "Holdfast always answers queries about quotas",
	"fsid_device":            "each volume has its own ID, which is the same on all nodes",
}

const (
	reasonInternal = "it configures Ganesha itself"
	reasonVersions = "Holdfast serves NFS 3, 4.0, 4.1 and 4.2"
	reasonOwners   = "owners are numbers, except for clients with Kerberos; see `owner_domain`"
	reasonSizes    = "clients and nodes negotiate the sizes"
	reasonCaches   = "the node that serves a volume always has current data"
	reasonGrace    = "a volume keeps the state of its clients itself, so they have nothing to reclaim"
	reasonPorts    = "a volume serves all protocols on its NFS port, which NFSv3 clients find through the port mapper"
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
// equivalent with others. It omits each first, and overrides that with Ask if the value matters.
func (r *reader) checkValues(section *block) {
	for i := range section.settings {
		setting := &section.settings[i]
		switch setting.name {
		case "protocols":
			setting.Omit(reasonVersions)
			if !hasOnly(setting, "3", "4", "v3", "v4", "nfs3", "nfs4", "nfsv3", "nfsv4") {
				setting.Ask("Holdfast serves only NFS 3, 4.0, 4.1 and 4.2")
			}
		case "transports":
			setting.Omit("Holdfast serves TCP")
			if !hasOnly(setting, "tcp") {
				setting.Ask("Holdfast serves only TCP; clients that mount with another transport must be changed")
			}
		case "disable_acl":
			setting.Omit("ACLs are always enforced, and are stored as POSIX ACLs")
			if !setting.Bool(true) {
				setting.Ask("a copy over NFSv3 has only POSIX ACLs, so native NFSv4 ACLs and their denials would be " +
					"lost; compare `nfs4_getfacl -R` on both servers")
			}
		case "bind_addr":
			if hasOnly(setting, "0.0.0.0", "::") {
				setting.Omit("a volume has an address of its own")
			}
		case "security_label", "enable_udp":
			setting.Omit("Holdfast does not have this feature")
			if setting.Bool(false) {
				setting.Ask("Holdfast does not have this feature")
			}
		case "access_type", "squash", "sectype", "privilegedport", "anonymous_uid", "anonymous_gid", "manage_gids":
			if section == r.core {
				continue // permissions do not belong in NFS_CORE_PARAM, so the setting stays unclaimed
			}
			if effective := section.get(setting.name); effective == setting {
				checkRight(setting)
			}
		}
	}
}

// hasOnly reports whether all values of a setting are among the allowed ones.
func hasOnly(s *setting, allowed ...string) bool {
	for _, value := range list(s) {
		if !slices.Contains(allowed, value) {
			return false
		}
	}
	return true
}

// export converts an EXPORT block into an export.
func (r *reader) export(exportBlock *block) {
	export := importer.Export{Position: exportBlock.place}
	exportBlock.Use()
	hasPath := r.setPaths(&export, exportBlock)
	if !hasPath {
		exportBlock.Ask("omitted, because it has no absolute path")
		return
	}
	if exportBlock.broken || r.defaults.broken {
		export.Ask("some settings of this export could not be parsed")
		export.Held = true
	}

	exportBlock.omit(ignoredSettings)
	r.checkValues(exportBlock)
	r.checkServed(&export, exportBlock)
	r.readClientBlocks(&export, exportBlock)
	readStorage(&export, exportBlock)

	// The export's own permissions apply to the clients that no CLIENT block matches.
	matchesAll := slices.ContainsFunc(export.Clients, func(c importer.Client) bool { return c.Match == "*" })
	if !r.deniesRest && !matchesAll {
		r.addClient(&export, importer.Client{Position: exportBlock.place, Match: "*"}, exportBlock, r.defaults)
	}
	if len(export.Clients) == 0 {
		export.Ask("no client has access to this export")
	}
	r.setup.Exports = append(r.setup.Exports, export)
}

// readClientBlocks adds the entries of an export's CLIENT blocks or, if it has none, of those in
// EXPORT_DEFAULTS. It first resets deniesRest, which still describes the previous export.
func (r *reader) readClientBlocks(export *importer.Export, exportBlock *block) {
	r.deniesRest = false
	clients := exportBlock.inner("client")
	if len(clients) == 0 {
		clients = r.defaults.inner("client")
		if len(clients) > 0 {
			export.Ask(
				"the clients come from EXPORT_DEFAULTS, where Ganesha 4 ignores them; check that they had this access")
		}
	}

	for _, client := range clients {
		client.Use()
		client.omit(ignoredSettings)
		r.checkValues(client)
		r.clients(export, exportBlock, client)

		for _, version := range []string{"3", "4"} {
			deniedByEntry := r.serves(version, exportBlock) && !r.serves(version, client, exportBlock)
			if deniedByEntry {
				export.Ask("the entry in line %d denied NFSv%s to its clients, but Holdfast gives them the same "+
					"access with every version", client.place.Line, version)
			}
		}
	}
}

// readStorage records where an export's files are stored, which its FSAL block says.
func readStorage(export *importer.Export, exportBlock *block) {
	localFSALs := []string{"vfs", "xfs"}
	// The first component of Origin names the storage, so that only exports on the same one
	// overlap.
	export.Origin = path.Join("/local", export.Dir)
	for _, fsal := range exportBlock.inner("fsal") {
		fsal.Use()
		name := fsal.get("name")
		if name == nil || slices.Contains(localFSALs, strings.ToLower(name.Value)) {
			continue
		}

		export.Note("the files are stored in %s, so copy them from a mount of the old server", name.Value)
		fsal.Omit("the files are stored in the volume")

		// The same path in another of its file systems is another directory.
		fileSystem := text(fsal.get("volume")) + text(fsal.get("filesystem"))
		export.Origin = path.Join("/", strings.ToLower(name.Value)+":"+fileSystem, export.Dir)
		export.Dir = ""
	}
}

// serves reports whether a version of NFS is enabled in the given blocks, most specific first.
// version is "3" or "4". The first block that sets Protocols decides, or else EXPORT_DEFAULTS, and
// NFS_CORE_PARAM must allow the version too.
func (r *reader) serves(version string, blocks ...*block) bool {
	isVersion := func(protocol string) bool { return strings.HasSuffix(protocol, version) }
	allows := func(s *setting) bool {
		protocols := list(s)
		return len(protocols) == 0 || slices.ContainsFunc(protocols, isVersion)
	}

	own := firstSetting("protocols", append(blocks, r.defaults)...)
	return allows(own) && allows(r.core.get("protocols"))
}

// checkServed asks about an export that Ganesha logs as invalid, and runs without.
func (r *reader) checkServed(export *importer.Export, exportBlock *block) {
	id := text(exportBlock.get("export_id"))
	servesV3 := r.serves("3", exportBlock)
	servesV4 := r.serves("4", exportBlock)

	var why string
	switch {
	case id == "" || r.seenExportIDs[id]:
		why = "it has no Export_Id of its own"
	case len(exportBlock.inner("fsal")) == 0:
		why = "it has no FSAL"
	case exportBlock.get("path") == nil:
		why = "it has no Path"
	case servesV4 && !path.IsAbs(text(exportBlock.get("pseudo"))):
		why = "NFSv4 needs an absolute Pseudo"
	case !servesV3 && !servesV4:
		why = "none of its versions of NFS is enabled"
	case slices.Contains(r.v3Paths, export.Path) || slices.Contains(r.v4Paths, export.Path):
		export.Ask("an earlier export has the same path, so Ganesha did not give these clients the access of both; " +
			"check the combined list")
	}

	// Remember the ID and the path for the checks of later exports, and for checkNested.
	r.seenExportIDs[id] = true
	if why != "" {
		export.Ask("Ganesha did not serve this export, because %s; remove it unless these clients should get access",
			why)
	}

	if servesV3 {
		r.v3Paths = append(r.v3Paths, export.Path)
	}
	if servesV4 {
		r.v4Paths = append(r.v4Paths, export.Path)
	}
}

// checkNested notes how clients reached the exports that lie in others. With NFSv3, they stay in
// the export that they have mounted. With NFSv4, every export on the way must admit them.
func (r *reader) checkNested() {
	for i := range r.setup.Exports {
		export := &r.setup.Exports[i]
		encloses := func(outer string) bool { return exportfs.IsBelow(export.Path, outer) }
		export.AdmitsOuterClients = slices.ContainsFunc(r.v3Paths, encloses)
		export.NeedsOuterAccess = slices.Contains(r.v4Paths, export.Path)
	}
}

// inner returns the blocks with the given name that b contains directly.
func (b *block) inner(name string) []*block {
	return slices.DeleteFunc(slices.Clone(b.blocks), func(in *block) bool { return in.name != name })
}

// setPaths sets export.Path to the path that clients mount, and reports whether the block has such
// a path. NFSv4 clients mount the pseudo path. NFSv3 clients mount the directory itself, unless
// Mount_Path_Pseudo is set. If the two differ, the path of NFSv4 clients wins. export.Dir is set to
// the directory.
func (r *reader) setPaths(export *importer.Export, exportBlock *block) bool {
	dir := text(exportBlock.get("path"))
	pseudo := text(exportBlock.get("pseudo"))
	serves := func(version string) bool { return r.serves(version, exportBlock) }
	v3MountsPseudo := isTrue(r.core.get("mount_path_pseudo"))

	export.Path = dir
	if path.IsAbs(pseudo) {
		if mountsPseudo := serves("4") || v3MountsPseudo; mountsPseudo {
			export.Path = pseudo
		}
	}
	if !path.IsAbs(export.Path) {
		return false
	}

	export.Path = path.Clean(export.Path)
	export.Dir = export.Path
	if dir != "" && path.Clean(dir) != export.Path {
		export.Dir = path.Clean(dir)
		export.Note("Ganesha stores this export's files in %s", dir)
		if serves("3") && !v3MountsPseudo {
			export.Ask("NFSv3 clients mounted %s; change them to mount %s, like NFSv4 clients", dir, export.Path)
		}
	}

	if tag := exportBlock.get("tag"); tag != nil {
		if serves("3") {
			tag.Ask("change any NFSv3 clients that mount this tag to mount %s", export.Path)
		} else {
			tag.Omit("only NFSv3 clients use tags")
		}
	}
	if pseudo != "" && path.Clean(pseudo) != export.Path {
		export.Note("the pseudo path %s is not used; clients mount %s", pseudo, export.Path)
	}
	return true
}

// firstSetting returns the setting from the first block that has it, or nil.
func firstSetting(name string, blocks ...*block) *setting {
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
	joined := strings.ToLower(strings.Join(s.values, ","))
	return strings.FieldsFunc(joined, func(r rune) bool { return r == ',' || r == ' ' })
}

func isTrue(s *setting) bool { return s != nil && s.Bool(false) }
