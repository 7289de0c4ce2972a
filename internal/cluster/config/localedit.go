package config

import (
	"fmt"
	"maps"
	"regexp"
	"slices"
	"strconv"
	"strings"
)

// SetDisk returns the text of a node's own configuration file with the directory and the fast part
// of the named disk. An empty value removes the entry. All other lines stay as they are, with their
// comments. file is the name to use in messages.
func SetDisk(file string, text []byte, name, dir, fast string) ([]byte, error) {
	old, err := ParseLocal(file, text)
	if err != nil {
		return nil, err
	}
	want := *old.WithDisk(name, dir, fast)
	if err := want.CheckDisks(); err != nil {
		return nil, err
	}
	if sameSettings(want, *old) {
		return text, nil
	}

	var lines []string
	for line := range strings.Lines(string(text)) {
		lines = append(lines, strings.TrimSuffix(line, "\n"))
	}
	if old.Disks[name] != dir {
		lines = setEntry(lines, "disks", want.Disks, name)
	}
	if old.Fast[name] != fast {
		lines = setEntry(lines, "fast", want.Fast, name)
	}
	edited := []byte(strings.Join(append(lines, ""), "\n"))

	// YAML has many more forms than setEntry knows, so only the result proves the edit right.
	if got, err := ParseLocal(file, edited); err != nil || !sameSettings(want, *got) {
		return nil, fmt.Errorf("%s has a layout that this command cannot edit: "+
			"change the entry for %s under `disks` yourself, and run the command again", file, name)
	}
	return edited, nil
}

// setEntry changes the line for name in the mapping with a top-level key, so that it equals want.
func setEntry(lines []string, key string, want map[string]string, name string) []string {
	head := slices.IndexFunc(lines, func(line string) bool { return strings.HasPrefix(line, key+":") })
	if head < 0 {
		return append(lines, formatMapping(key, want)...)
	}
	if rest, _, _ := strings.Cut(lines[head], "#"); strings.TrimSpace(rest) != key+":" {
		return slices.Replace(lines, head, head+1, formatMapping(key, want)...) // it is on one line
	}

	// The entry replaces its own line, or else follows the last one.
	indent := "  "
	from, to := head+1, head+1
	for i := head + 1; i < len(lines); i++ {
		content := strings.TrimSpace(lines[i])
		if content == "" || strings.HasPrefix(content, "#") {
			continue
		}
		if !strings.HasPrefix(lines[i], " ") {
			break
		}

		indent, _, _ = strings.Cut(lines[i], content)
		from, to = i+1, i+1
		if entryName, _, _ := strings.Cut(content, ":"); strings.Trim(entryName, `"' `) == name {
			from = i
			break
		}
	}

	if want[name] != "" {
		return slices.Replace(lines, from, to, indent+formatEntry(name, want[name]))
	}
	lines = slices.Delete(lines, from, to)
	if len(want) == 0 {
		return slices.Delete(lines, head, head+1)
	}
	return lines
}

// formatMapping returns the lines of a mapping, or none if it is empty.
func formatMapping(key string, mapping map[string]string) []string {
	if len(mapping) == 0 {
		return nil
	}

	lines := []string{key + ":"}
	for _, name := range slices.Sorted(maps.Keys(mapping)) {
		lines = append(lines, "  "+formatEntry(name, mapping[name]))
	}
	return lines
}

// plainPath matches the paths that need no quotes.
var plainPath = regexp.MustCompile(`^[\w/.-]+$`)

func formatEntry(name, dir string) string {
	if !plainPath.MatchString(dir) {
		dir = strconv.Quote(dir)
	}
	return name + ": " + dir
}
