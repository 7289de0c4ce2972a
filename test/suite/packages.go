package main

import (
	"bytes"
	"context"
	"encoding/json"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
)

// modules lists the directories of the standard suite's modules. That of cloud/aws is a part of
// test-long, because its SDK takes minutes to compile.
var modules = []string{".", "csi", "packaging/image"}

// programDir has the source of the program holdfast.
const programDir = "cmd/holdfast"

// importPrefix begins the import paths of the repository's packages. It is cut from a whole path,
// so that it changes with the imports if the module gets another name.
var importPrefix = strings.TrimSuffix("holdfast/test/suite", "test/suite")

// pkg is a package of one of the modules.
type pkg struct {
	// dir and module are relative to the repository's root.
	dir, module string
	// imports and testImports have the directories of the repository's packages that this package
	// and its tests import.
	imports, testImports []string
	// programs has the directories of the programs that the tests build or inspect. The go command
	// does not see those dependencies, so it would repeat a cached result after one has changed.
	programs []string
	// files has the names of the Go files that the build tags select.
	files     []string
	isProgram bool
	// testSource is the text of the code that only tests use. It is empty if there are no tests.
	testSource string
}

func (p *pkg) hasTests() bool { return p.testSource != "" }

// pattern returns the argument by which the go command finds the package in its module.
func (p *pkg) pattern() string {
	relative, _ := filepath.Rel(p.module, p.dir) // both are relative
	return "./" + relative
}

// listed is a package as `go list` prints it.
type listed struct {
	Dir, Name                          string
	GoFiles, TestGoFiles, XTestGoFiles []string
	Imports, TestImports, XTestImports []string
}

// listPackages returns the packages of all modules, with the files that the build tags select.
func listPackages(ctx context.Context, tags []string) ([]*pkg, error) {
	top, err := repositoryRoot()
	if err != nil {
		return nil, err
	}

	var all []*pkg
	for _, module := range modules {
		const fields = "Dir,Name,GoFiles,TestGoFiles,XTestGoFiles,Imports,TestImports,XTestImports"
		out, err := goOutput(ctx, module, "list", "-e", "-tags", strings.Join(tags, ","), "-json="+fields, "./...")
		if err != nil {
			return nil, err
		}

		for decoder := json.NewDecoder(bytes.NewReader(out)); decoder.More(); {
			var next listed
			if err := decoder.Decode(&next); err != nil {
				return nil, fmt.Errorf("read the output of go list: %w", err)
			}
			described, err := describe(top, module, &next)
			if err != nil {
				return nil, err
			}
			all = append(all, described)
		}
	}

	findPrograms(all)
	return all, nil
}

// findPrograms sets the programs of each package. A test names a program by a path that ends in its
// directory.
func findPrograms(all []*pkg) {
	for _, program := range all {
		for _, p := range all {
			if program.isProgram && strings.Contains(p.testSource, program.dir+`"`) {
				p.programs = append(p.programs, program.dir)
			}
		}
	}
}

// repositoryRoot returns the working directory, without symbolic links.
func repositoryRoot() (string, error) {
	dir, err := os.Getwd()
	if err != nil {
		return "", err
	}
	return filepath.EvalSymlinks(dir)
}

// describe converts a listed package. top is the repository's root.
func describe(top, module string, from *listed) (*pkg, error) {
	resolved, err := filepath.EvalSymlinks(from.Dir)
	if err != nil {
		return nil, err
	}
	dir, err := filepath.Rel(top, resolved)
	if err != nil {
		return nil, err
	}

	testFiles := slices.Concat(from.TestGoFiles, from.XTestGoFiles)
	if len(testFiles) > 0 && within(dir, "test") {
		testFiles = append(testFiles, from.GoFiles...)
	}
	var source strings.Builder
	for _, name := range testFiles {
		text, err := os.ReadFile(filepath.Join(from.Dir, name))
		if err != nil {
			return nil, err
		}
		source.Write(text)
	}

	return &pkg{
		dir:         dir,
		module:      module,
		imports:     ownDirs(from.Imports),
		testImports: ownDirs(slices.Concat(from.TestImports, from.XTestImports)),
		files:       slices.Concat(from.GoFiles, from.TestGoFiles, from.XTestGoFiles),
		isProgram:   from.Name == "main",
		testSource:  source.String(),
	}, nil
}

// ownDirs returns the directories of those import paths that are in the repository.
func ownDirs(importPaths []string) (dirs []string) {
	for _, path := range importPaths {
		if dir, ours := strings.CutPrefix(path, importPrefix); ours {
			dirs = append(dirs, dir)
		}
	}
	return dirs
}

// within reports whether path is dir, or is below it.
func within(path, dir string) bool {
	return dir == "." || path == dir || strings.HasPrefix(path, dir+"/")
}

// matching returns the packages that the patterns of a request name.
func matching(all []*pkg, patterns []string) ([]*pkg, error) {
	top, err := repositoryRoot()
	if err != nil {
		return nil, err
	}

	var chosen []*pkg
	for _, pattern := range patterns {
		absolute, below := strings.CutSuffix(pattern, "/...")
		dir, err := filepath.Rel(top, absolute)
		if err != nil {
			return nil, err
		}

		found := false
		for _, p := range all {
			matches := p.dir == dir || (below && within(p.dir, dir))
			if !matches {
				continue
			}
			found = true
			if !slices.Contains(chosen, p) {
				chosen = append(chosen, p)
			}
		}

		if !found {
			return nil, usageError{fmt.Errorf("%s is not a package of the standard suite; "+
				"DIRECTORY/... names the packages below a directory, and ./dev help the parts of test-long", dir)}
		}
	}
	return chosen, nil
}

// goOutput runs the go command in a directory, and returns its standard output.
func goOutput(ctx context.Context, dir string, args ...string) ([]byte, error) {
	cmd := exec.CommandContext(ctx, "go", args...)
	cmd.Dir = dir
	cmd.Stderr = os.Stderr // it reports downloads
	out, err := cmd.Output()
	if err != nil {
		return nil, fmt.Errorf("go %s: %w", args[0], err)
	}
	return out, nil
}
