package main

import (
	"context"
	"errors"
	"fmt"
	"path/filepath"
	"runtime"
	"slices"
	"strconv"
	"strings"
)

// plan is what a request comes down to on this machine.
type plan struct {
	// stages run one after another.
	stages []stage
	// remarks say what the choice of packages leaves untested.
	remarks []string
}

// stage is a set of jobs that run at the same time. Two go commands do not know of each other's
// work, so an earlier stage should compile the packages that they share.
type stage struct {
	title string
	jobs  []job
}

// job is one run of the go command.
type job struct {
	module   string
	packages []string
	tags     []string
	flags    []string
	race     bool
	noCache  bool
	// parallel is the number of packages that are compiled or tested at once.
	parallel int
	// crowded means that other work keeps all cores busy. The compiler and the linker then use one
	// thread each, which takes a sixth less CPU time.
	crowded bool
	// buildOnly compiles the packages and those that they import, and runs no tests.
	buildOnly bool
	// keepBinaries saves the test binaries for the next run. Their names must differ.
	keepBinaries bool
}

// raced lists the packages on the path of a request, which the standard suite also tests with the
// race detector. `./dev test-long race` does so for all.
var raced = []string{
	"./internal/wire/rpc", "./internal/network/link", "./internal/network/forward",
	"./internal/raft/transport", "./internal/raft/replica",
}

// makePlan chooses the jobs for a request.
func makePlan(ctx context.Context, req request, missing gaps) (plan, error) {
	if req.race && missing.lacks(needsRace) {
		return plan{}, usageError{errors.New("-race cannot run here, as the note above says")}
	}

	template := job{
		module: ".",
		tags:   slices.Concat(missing.tags(), req.tags),
		flags:  req.flags,
		race:   req.race,
		// Some packages mostly wait, so more run at once than there are cores.
		parallel: runtime.NumCPU() + 2,
	}
	all, err := listPackages(ctx, template.tags)
	if err != nil {
		return plan{}, err
	}

	if req.writesFile {
		template = template.uncached() // so that one job has all packages
	}

	switch {
	case req.changed:
		files, err := changedFiles(ctx, req.base)
		if err != nil {
			return plan{}, err
		}
		return planChanged(template, all, files, req.indirect), nil
	case len(req.patterns) > 0:
		chosen, err := matching(all, req.patterns)
		return planPackages(template, chosen), err
	default:
		return planSuite(template, all, !missing.lacks(needsRace) && !req.race), nil
	}
}

// planChanged tests what a change of the files can affect.
func planChanged(template job, all []*pkg, files []string, indirect bool) plan {
	if len(files) == 0 {
		return plan{}
	}

	near, far := affected(all, files)
	todo := planPackages(template, near)
	switch {
	case len(far) == 0:
	case indirect:
		// The near packages come first, because they are the most likely to fail.
		todo.stages = append(todo.stages, planPackages(template, far).stages...)
	default:
		todo.remarks = append(todo.remarks, fmt.Sprintf(
			"the change can also affect %s, which only -indirect tests", countPackages(far)))
	}

	if others := notCompiled(all, files); len(others) > 0 {
		todo.remarks = append(todo.remarks, fmt.Sprintf(
			"did not compile %s; see the build tag, or the parts of test-long in ./dev help",
			strings.Join(others, ", ")))
	}
	return todo
}

// planPackages tests the given packages, with Go's test cache where it can be trusted.
func planPackages(template job, chosen []*pkg) plan {
	var todo plan
	for _, module := range modules {
		var cached, uncached []*pkg
		for _, p := range inModule(chosen, module) {
			if len(p.programs) > 0 || template.noCache {
				uncached = append(uncached, p)
			} else {
				cached = append(cached, p)
			}
		}

		var jobs []job
		if len(cached) > 0 {
			jobs = append(jobs, template.of(cached))
		}
		if len(uncached) > 0 {
			jobs = append(jobs, template.uncached().of(uncached))
		}
		if len(jobs) > 0 {
			todo.add(countPackages(slices.Concat(cached, uncached)), jobs...)
		}
	}
	return todo
}

// planSuite plans the standard suite.
func planSuite(template job, all []*pkg, withRace bool) plan {
	template = template.uncached()
	template.crowded = true
	tested := slices.DeleteFunc(slices.Clone(all), func(p *pkg) bool { return !p.hasTests() })

	own := inModule(tested, ".")
	slices.SortStableFunc(own, func(a, b *pkg) int { return startOrder(a) - startOrder(b) })
	unique, homonyms := splitByName(own)

	most := template.of(unique)
	most.keepBinaries = !template.race
	jobs := []job{most}

	// The other jobs are small, and have as much time as the first.
	small := template
	small.parallel = max(1, runtime.NumCPU()/4)
	if len(homonyms) > 0 {
		jobs = append(jobs, small.of(homonyms))
	}
	for _, module := range modules[1:] {
		jobs = append(jobs, small.of(inModule(tested, module)))
	}
	if withRace {
		detector := small
		detector.packages = raced
		detector.race = true
		detector.tags = slices.DeleteFunc(slices.Clone(template.tags), func(tag string) bool { return tag == rootTag })
		jobs = append(jobs, detector)
	}

	var todo plan
	if !template.race {
		program := job{module: ".", packages: []string{"./" + programDir}, tags: template.tags, buildOnly: true}
		todo.add("compiling, which takes minutes the first time", program)
	}
	todo.add("the standard suite", jobs...)
	return todo
}

// startOrder lets the longest packages start first, so that short ones fill the cores at the end.
// They are below test/, and one waits a minute for real timers of the kernel.
func startOrder(p *pkg) int {
	if within(p.dir, "test") || p.dir == "internal/network/address" {
		return 0
	}
	return 1
}

// splitByName separates the first package with each last element of its path from the later ones.
func splitByName(all []*pkg) (unique, homonyms []*pkg) {
	seen := map[string]bool{}
	for _, p := range all {
		name := filepath.Base(p.dir)
		if seen[name] {
			homonyms = append(homonyms, p)
		} else {
			unique = append(unique, p)
		}
		seen[name] = true
	}
	return unique, homonyms
}

func (todo *plan) add(title string, jobs ...job) {
	todo.stages = append(todo.stages, stage{title: title, jobs: jobs})
}

func (todo *plan) countJobs() (count int) {
	for _, stage := range todo.stages {
		count += len(stage.jobs)
	}
	return count
}

func inModule(all []*pkg, module string) []*pkg {
	return slices.DeleteFunc(slices.Clone(all), func(p *pkg) bool { return p.module != module })
}

func countPackages(all []*pkg) string {
	if len(all) == 1 {
		return "1 package"
	}
	return fmt.Sprintf("%d packages", len(all))
}

// of returns the job for packages of one module.
func (j job) of(packages []*pkg) job {
	j.packages = nil
	for _, p := range packages {
		j.module = p.module
		j.packages = append(j.packages, p.pattern())
	}
	return j
}

// uncached returns the job without Go's test cache.
func (j job) uncached() job {
	j.noCache = true
	return j
}

// args returns the arguments of the go command, with more flags of the command's own.
func (j job) args(more ...string) []string {
	if j.buildOnly {
		// Unlike go build, this does not link.
		return slices.Concat([]string{"list", "-deps", "-export", "-f={{/* nothing */}}"}, j.packages)
	}

	// The timeout only catches hangs. The linters run vet.
	args := []string{"test", "-vet=off", "-timeout=30m", "-p=" + strconv.Itoa(j.parallel)}
	if j.noCache {
		args = append(args, "-count=1") // a -count of the user comes later, and wins
	}

	tags := j.tags
	if j.race {
		// The detector crashes if two threads fire virtual timers at once (golang/go#78156). It
		// finds races by the order of events, so it does not need them to overlap. Without
		// inlining, and with Pebble's compression in Go as in releases, it compiles much faster.
		args = append(args, "-race", "-cpu=1", "-gcflags=all=-l -dwarf=false")
		tags = slices.Concat(tags, []string{"pebblegozstd"})
	}

	// The user's flags follow the packages, because go test passes all that follows an unknown flag
	// to the tests.
	return slices.Concat(args, []string{"-tags=" + strings.Join(tags, ",")}, more, j.packages, j.flags)
}
