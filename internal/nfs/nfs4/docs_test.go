package nfs4

import (
	"flag"
	"fmt"
	"os"
	"slices"
	"strings"
	"testing"
)

var update = flag.Bool("update", false, "write the tables in docs/reference/protocol.md anew")

// attributeNames lists, by number, the attributes of RFC 8881 sections 5.6 and 5.7, RFC 7862
// section 12, RFC 8275 section 4, RFC 8276 section 8 and RFC 9754.
var attributeNames = strings.Fields(`
	supported_attrs type fh_expire_type change size
	link_support symlink_support named_attr fsid unique_handles
	lease_time rdattr_error acl aclsupport archive
	cansettime case_insensitive case_preserving chown_restricted filehandle
	fileid files_avail files_free files_total fs_locations
	hidden homogeneous maxfilesize maxlink maxname
	maxread maxwrite mimetype mode no_trunc
	numlinks owner owner_group quota_avail_hard quota_avail_soft
	quota_used rawdev space_avail space_free space_total
	space_used system time_access time_access_set time_backup
	time_create time_delta time_metadata time_modify time_modify_set
	mounted_on_fileid dir_notif_delay dirent_notif_delay dacl sacl
	change_policy fs_status fs_layout_type layout_hint layout_type
	layout_blksize layout_alignment fs_locations_info mdsthreshold retention_get
	retention_set retentevt_get retentevt_set retention_hold mode_set_masked
	suppattr_exclcreat fs_charset_cap clone_blksize space_freed change_attr_type
	sec_label mode_umask xattr_support offline time_deleg_access
	time_deleg_modify open_arguments`)

// TestProtocolPage checks that the protocol documentation matches the tables.
func TestProtocolPage(t *testing.T) {
	const path = "../../../docs/reference/protocol.md"
	page, err := os.ReadFile(path)
	if err != nil {
		t.Fatal(err)
	}

	text := string(page)
	for name, table := range map[string]string{"operations": operationsTable(), "attributes": attributesTable()} {
		before, rest, ok := strings.Cut(text, "<!-- "+name+" -->\n")
		_, after, closed := strings.Cut(rest, "<!-- end -->\n")
		if !ok || !closed {
			t.Fatalf("%s lacks the markers <!-- %s --> and <!-- end --> for the table", path, name)
		}
		text = before + "<!-- " + name + " -->\n" + table + "<!-- end -->\n" + after
	}

	if text == string(page) {
		return
	}
	if !*update {
		t.Errorf("the tables in %s differ from the program's: run `./dev generate`", path)
		return
	}

	if err := os.WriteFile(path, []byte(text), 0o644); err != nil {
		t.Fatal(err)
	}
}

// supportTable returns a table with one row for all names that have the same support in each minor
// version. The function cell describes the support for names[i].
func supportTable(heading string, names []string, cell func(i int, minor uint32) string) string {
	var rows []string
	namesByRow := map[string][]string{}
	for i, name := range names {
		row := fmt.Sprintf("| %s | %s | %s |", cell(i, 0), cell(i, 1), cell(i, 2))
		if namesByRow[row] == nil {
			rows = append(rows, row)
		}
		namesByRow[row] = append(namesByRow[row], name)
	}

	table := "| 4.0 | 4.1 | 4.2 | " + heading + " |\n| --- | --- | --- | --- |\n"
	for _, row := range rows {
		slices.Sort(namesByRow[row])
		table += row + " " + strings.Join(namesByRow[row], ", ") + " |\n"
	}
	return table
}

func operationsTable() string {
	var names []string
	for op := firstOpnum; op <= lastOpnum; op++ {
		names = append(names, opTable[op].name)
	}

	return supportTable("operations", names, func(i int, minor uint32) string {
		switch info := opOf(firstOpnum+uint32(i), minor); {
		case info == &illegalOp:
			return "–"
		case info.flags&opRefused != 0:
			return "no"
		}
		return "yes"
	})
}

func attributesTable() string {
	return supportTable("attributes", attributeNames, func(i int, minor uint32) string {
		return attributeCell(uint(i), minor)
	})
}

// attributeCell says what a client of a minor version can do with an attribute.
func attributeCell(attr uint, minor uint32) string {
	if !supported(minor).has(attr) {
		return "no"
	}

	var uses []string
	if !attrsWriteOnly.has(attr) {
		uses = append(uses, "read")
	}
	if attrsSettable.or(attrsCreatable).has(attr) {
		uses = append(uses, "set")
	}

	if uses == nil {
		return "no"
	}
	return strings.Join(uses, ", ")
}
