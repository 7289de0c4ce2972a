package main

import (
	"context"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
)

// changedFiles returns the files that differ from a commit, or that git does not know yet. If base
// is empty, the commit is that at which the current branch has left main.
func changedFiles(ctx context.Context, base string) ([]string, error) {
	if base == "" {
		// The remote branch comes first, because the work may have been committed on main itself.
		for _, main := range []string{"main@{upstream}", "main", "origin/main"} {
			if out, err := git(ctx, "merge-base", "HEAD", main); err == nil {
				base = strings.TrimSpace(out)
				break
			}
		}
	}
	if base == "" {
		return nil, usageError{errors.New("git finds no branch main here; name a commit with -changed=COMMIT")}
	}

	// A renamed file is a change in both of its packages.
	tracked, err := git(ctx, "diff", "--name-only", "--no-renames", "--relative", "-z", base, "--")
	if err != nil {
		return nil, usageError{err}
	}
	untracked, err := git(ctx, "ls-files", "--others", "--exclude-standard", "-z")
	if err != nil {
		return nil, err
	}
	return strings.FieldsFunc(tracked+untracked, func(r rune) bool { return r == 0 }), nil
}

func git(ctx context.Context, args ...string) (string, error) {
	out, err := exec.CommandContext(ctx, "git", args...).Output()
	if exit, ok := errors.AsType[*exec.ExitError](err); ok {
		return "", fmt.Errorf("git %s: %s", args[0], strings.TrimSpace(string(exit.Stderr)))
	}
	return string(out), err
}

// affected returns the packages whose tests a change of the files can affect, in two groups.
//
// The near ones are the changed packages, those that import one, and the tests that read a changed
// file. The far ones depend on a changed package only through others. Nearly every package of the
// server has all tests of whole clusters among its far ones.
func affected(all []*pkg, files []string) (near, far []*pkg) {
	touched := map[string]bool{} // packages in which any file has changed
	changed := map[string]bool{} // those in which it was not only a test's file
	for _, file := range files {
		for _, p := range owners(all, file) {
			touched[p.dir] = true
			if !strings.HasSuffix(file, "_test.go") && !strings.Contains(file, "/testdata/") {
				changed[p.dir] = true
			}
		}

		// The importers of a deleted package no longer compile.
		if filepath.Ext(file) == ".go" && !strings.HasSuffix(file, "_test.go") {
			changed[filepath.Dir(file)] = true
		}
	}
	stale := withImporters(all, changed)

	for _, p := range all {
		// A package without tests is only compiled, which shows whether it still fits the change.
		imports := slices.Concat(p.imports, p.testImports, p.programs)
		readsChange := slices.ContainsFunc(files, p.reads)

		switch {
		case touched[p.dir], anyIn(imports, changed), readsChange, p.testsFromOutside(changed):
			near = append(near, p)
		case anyIn(imports, stale) && p.hasTests():
			far = append(far, p)
		}
	}
	return near, far
}

// owners returns the packages that a file is a part of: that of the nearest directory, which covers
// test data and embedded files, or all of a module's packages for its list of dependencies.
func owners(all []*pkg, file string) []*pkg {
	if name := filepath.Base(file); name == "go.mod" || name == "go.sum" {
		inOtherModule := func(p *pkg) bool { return p.module != filepath.Dir(file) }
		return slices.DeleteFunc(slices.Clone(all), inOtherModule)
	}

	for dir := filepath.Dir(file); dir != "."; dir = filepath.Dir(dir) {
		if i := slices.IndexFunc(all, func(p *pkg) bool { return p.dir == dir }); i >= 0 {
			return all[i : i+1]
		}
	}
	return nil
}

// withImporters returns the packages in dirs, and all that import them directly or indirectly.
func withImporters(all []*pkg, dirs map[string]bool) map[string]bool {
	found := map[string]bool{}
	var add func(dir string)
	add = func(dir string) {
		found[dir] = true
		for _, p := range all {
			if !found[p.dir] && slices.Contains(p.imports, dir) {
				add(p.dir)
			}
		}
	}

	for dir := range dirs {
		add(dir)
	}
	return found
}

func anyIn(dirs []string, set map[string]bool) bool {
	return slices.ContainsFunc(dirs, func(dir string) bool { return set[dir] })
}

// scanners lists the packages whose tests read files by a pattern, and not by their names.
var scanners = map[string]*regexp.Regexp{
	"test/policy":           regexp.MustCompile(`.`),
	"test/docs":             regexp.MustCompile(`\.md$|^internal/admin/web/static/`),
	"internal/admin/manual": regexp.MustCompile(`\.md$`),
	"test/deploy":           regexp.MustCompile(`^deploy/`),
	"internal/admin/alert":  regexp.MustCompile(`_test\.go$`), // TestEveryAlertIsProvoked
}

// reads reports whether the tests read a file that is outside their package.
func (p *pkg) reads(file string) bool {
	if pattern := scanners[p.dir]; pattern != nil && pattern.MatchString(file) {
		return true
	}
	if filepath.Ext(file) == ".go" {
		return false
	}
	return strings.Contains(p.testSource, "/"+file+`"`) || strings.Contains(p.testSource, `"`+file+`"`)
}

// notCompiled returns the Go files that exist, but are in none of the packages.
func notCompiled(all []*pkg, files []string) (others []string) {
	for _, file := range files {
		if _, err := os.Stat(file); err != nil || filepath.Ext(file) != ".go" {
			continue
		}

		hasFile := func(p *pkg) bool {
			return p.dir == filepath.Dir(file) && slices.Contains(p.files, filepath.Base(file))
		}
		if !slices.ContainsFunc(all, hasFile) {
			others = append(others, file)
		}
	}
	return others
}

// testsFromOutside reports whether p is below test/X, and a changed package is below internal/X.
// Such tests reach their subject through a helper, and need not import it.
func (p *pkg) testsFromOutside(changed map[string]bool) bool {
	below, ok := strings.CutPrefix(p.dir, "test/")
	if !ok {
		return false
	}

	subject, _, _ := strings.Cut(below, "/")
	for dir := range changed {
		if within(dir, "internal/"+subject) {
			return true
		}
	}
	return false
}
