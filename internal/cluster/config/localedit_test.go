package config

import (
	"os"
	"path/filepath"
	"testing"
)

func TestSetDisk(t *testing.T) {
	const refused = "refused"
	for _, tt := range []struct{ name, text, dir, fast, want string }{
		{name: "no file", dir: "/b", want: "disks:\n  big: /b\n"},
		{name: "no final newline", text: "# disks:", dir: "/b", want: "# disks:\ndisks:\n  big: /b\n"},
		{name: "with a fast part", dir: "/b", fast: "/s #1", want: "disks:\n  big: /b\nfast:\n  big: \"/s #1\"\n"},
		{
			name: "beside another",
			text: "disks: # all\n    # first\n    a: /a # old\n\n# port\nlisten: ':1'\n",
			dir:  "/b",
			want: "disks: # all\n    # first\n    a: /a # old\n    big: /b\n\n# port\nlisten: ':1'\n",
		},
		{name: "changed", text: "disks:\n  big: /x\n  c: /c\n", dir: "/b", want: "disks:\n  big: /b\n  c: /c\n"},
		{name: "on one line", text: "disks: {a: /a}\n", dir: "/b", want: "disks:\n  a: /a\n  big: /b\n"},
		{name: "removed", text: "disks:\n  big: /b\n  c: /c\n", want: "disks:\n  c: /c\n"},
		{name: "the last is removed", text: "# a\ndisks:\n  big: /b\nfast: {big: /s}\n", want: "# a\n"},
		{name: "unchanged JSON", text: `{"disks": {"big": "/b"}}`, dir: "/b", want: `{"disks": {"big": "/b"}}`},
		{name: "JSON", text: `{"disks": {"a": "/a"}}`, dir: "/b", want: refused},
		{name: "inside another", text: "disks: {a: /a}\n", dir: "/a/b", want: refused},
	} {
		t.Run(tt.name, func(t *testing.T) {
			got, err := SetDisk("file", []byte(tt.text), "big", tt.dir, tt.fast)
			if err != nil {
				got = []byte(refused)
			}
			if string(got) != tt.want {
				t.Errorf("got %q (error: %v), want %q", got, err, tt.want)
			}
		})
	}
}

func TestRereadDisk(t *testing.T) {
	file := filepath.Join(t.TempDir(), "holdfast.yaml")
	write := func(text string) {
		if err := os.WriteFile(file, []byte(text), 0o600); err != nil {
			t.Fatal(err)
		}
	}
	write("")
	local, err := LoadLocal(file)
	if err != nil {
		t.Fatal(err)
	}

	write("disks: {a: /a, b: /b}\nencrypted: [/a]\n")
	for _, name := range []string{"a", "b"} {
		if local.CheckFile() == nil {
			t.Errorf("before disk %s is in effect: CheckFile reports no change", name)
		}
		if local, err = local.RereadDisk(name); err != nil {
			t.Fatal(err)
		}
	}
	if err := local.CheckFile(); err != nil || len(local.Disks) != 2 || !local.DeclaresEncrypted("/a") {
		t.Errorf("got %+v and %v, want both disks, the declaration, and no change of the file", local, err)
	}
}
