package main

import (
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"
)

// request is a parsed command line.
type request struct {
	help bool
	// patterns name packages by their absolute directories, which may end in "/...".
	patterns []string
	// changed selects the packages by what has changed since the commit base, or since the branch
	// has left main if base is empty.
	changed, indirect bool
	base              string
	// without lists the abilities that the machine is to be taken to lack.
	without []string
	// tags and race are flags of go test that must be merged with the command's own.
	tags []string
	race bool
	// flags are the other flags of go test.
	flags []string
	// writesFile means that one of the flags names a file for go test to write.
	writesFile bool
}

// valueFlags lists the flags of go test whose value may look like a package, as in "-bench .".
var valueFlags = append(strings.Fields("bench coverpkg exec fuzz list outputdir overlay pgo run skip"), fileFlags...)

// fileFlags lists the flags of go test that name a file for it to write.
var fileFlags = strings.Fields("blockprofile coverprofile cpuprofile memprofile mutexprofile o trace")

// switches lists the common flags that have no value, so that a misspelled package after one of
// them is not taken for its value.
var switches = strings.Fields("artifacts benchmem cover failfast fullpath json short update v x")

// parseArgs parses the arguments of a command that was typed in the directory dir.
func parseArgs(dir string, args []string) (request, error) {
	var req request
	for len(args) > 0 {
		arg := args[0]
		args = args[1:]

		if !strings.HasPrefix(arg, "-") {
			if err := req.addWord(dir, arg); err != nil {
				return req, err
			}
			continue
		}

		name, value, hasValue := strings.Cut(strings.TrimLeft(arg, "-"), "=")
		needsValue := name == "without" || name == "tags" || slices.Contains(valueFlags, name)
		if needsValue && !hasValue {
			if len(args) == 0 {
				return req, fmt.Errorf("%s needs a value", arg)
			}
			value = args[0]
			args = args[1:]
			arg += "=" + value
		}

		// The go command runs in a module's directory, and not in the user's.
		if slices.Contains(fileFlags, name) {
			req.writesFile = true
			if !filepath.IsAbs(value) {
				arg = "-" + name + "=" + dir + "/" + value
			}
		}

		switch name {
		case "h", "help":
			req.help = true
		case "changed":
			req.changed = true
			req.base = value
		case "indirect":
			req.indirect = true
		case "without":
			req.without = append(req.without, strings.Split(value, ",")...)
		case "tags":
			req.tags = append(req.tags, strings.Split(value, ",")...)
		case "race":
			req.race = value != "false"
		case "args":
			req.flags = slices.Concat(req.flags, []string{arg}, args)
			args = nil
		default:
			req.flags = append(req.flags, arg)
		}
	}
	return req, req.check()
}

// addWord adds an argument that is not a flag: a package, or else the value of the flag before it.
func (req *request) addWord(dir, word string) error {
	if pattern, ok := packagePattern(dir, word); ok {
		req.patterns = append(req.patterns, pattern)
		return nil
	}

	followsFlag := false
	if len(req.flags) > 0 {
		previous := req.flags[len(req.flags)-1]
		isSwitch := slices.Contains(switches, strings.TrimLeft(previous, "-"))
		followsFlag = strings.HasPrefix(previous, "-") && !strings.Contains(previous, "=") && !isSwitch
	}
	switch {
	case req.changed && !followsFlag:
		return fmt.Errorf("to compare with %s, write -changed=%[1]s", word)
	case !followsFlag:
		return fmt.Errorf("%s is not a directory in %s; name a package by its directory, and a test with -run",
			word, dir)
	}

	req.flags = append(req.flags, word)
	return nil
}

// packagePattern returns the absolute form of a directory or an import path, with its "/..." if it
// has one. It returns false if there is no such directory.
func packagePattern(dir, word string) (pattern string, ok bool) {
	switch rest, isImportPath := strings.CutPrefix(word, importPrefix); {
	case isImportPath:
		pattern, _ = filepath.Abs(rest) // if this fails, so does Stat
	case filepath.IsAbs(word):
		pattern = filepath.Clean(word)
	default:
		pattern = filepath.Join(dir, word)
	}

	// The go command reports directories without symbolic links.
	named, below := strings.CutSuffix(pattern, "/...")
	resolved, err := filepath.EvalSymlinks(named)
	if err != nil {
		return "", false
	}
	if info, err := os.Stat(resolved); err != nil || !info.IsDir() {
		return "", false
	}

	if below {
		resolved += "/..."
	}
	return resolved, true
}

// check returns an error if the parts of the request do not fit together.
func (req *request) check() error {
	var known []string
	for _, a := range abilities {
		known = append(known, a.name)
	}
	for _, name := range req.without {
		if !slices.Contains(known, name) {
			return fmt.Errorf("-without does not know %q; it takes %s", name, strings.Join(known, ", "))
		}
	}

	switch {
	case req.changed && len(req.patterns) > 0:
		return errors.New("-changed chooses the packages, so name none")
	case req.indirect && !req.changed:
		return errors.New("-indirect needs -changed")
	}
	return nil
}
