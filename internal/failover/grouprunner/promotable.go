package grouprunner

import (
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"time"
)

// promotable is a promotable clone, such as DRBD. It runs on all nodes of a group and is promoted
// on the holder. For the group, it counts as running only where it is promoted.
type promotable struct{ *agent }

// clonedResource is a resource that also runs on the nodes that do not hold the group.
type clonedResource interface {
	// runUnpromoted starts the local instance. unfit explains why the resource could not run
	// properly here.
	runUnpromoted(ctx context.Context) (unfit string, err error)
}

// replicatedResource is a clonedResource with a copy of the data on each node.
type replicatedResource interface {
	// unproven explains why the local copy is not known to be the latest, or returns "". It is for
	// a group that the cluster has not run yet, so that it has no record of outdated copies.
	unproven(ctx context.Context) string
	// outdatePeer makes the cluster record that the other copy is outdated, if it receives no
	// writes.
	outdatePeer(ctx context.Context) error
}

// promotableEnv is the environment that Pacemaker passes to promotable agents.
var promotableEnv = []string{
	"OCF_RESKEY_CRM_meta_clone_max=2",
	"OCF_RESKEY_CRM_meta_clone_node_max=1",
	"OCF_RESKEY_CRM_meta_notify=false",
	"OCF_RESKEY_CRM_meta_promoted_max=1",
	"OCF_RESKEY_CRM_meta_promoted_node_max=1",
	"OCF_RESKEY_CRM_meta_master_max=1",
	"OCF_RESKEY_CRM_meta_master_node_max=1",
}

var errNotPromoted = errors.New("the resource is not promoted on this node")

func newPromotable(tracker programTracker, provider, kind, instance string, with []string) promotable {
	a := newAgent(tracker, provider, kind, instance, with)
	a.env = append(a.env, promotableEnv...)
	return promotable{agent: a}
}

func (p promotable) check(ctx context.Context) (condition, error) {
	code, why, err := p.call(ctx, "monitor", 0 /* interval */)
	switch {
	case err != nil:
		return failing, err
	case code == ocfRunningPromoted:
		return up, nil
	case code == ocfOK: // running, but unpromoted
		return down, errNotPromoted
	}
	return conditionFromCode(code, why)
}

// runUnpromoted implements clonedResource. An instance that is already promoted stays so. The
// machine is also unfit, without an error, if the agent has set no promotion score.
func (p promotable) runUnpromoted(ctx context.Context) (unfit string, err error) {
	code, why, err := p.call(ctx, "monitor", 0 /* interval */)
	if err != nil {
		return "", err
	}

	running := code == ocfOK || code == ocfRunningPromoted
	failed := !running && code != ocfNotRunning
	if failed {
		// The remains of a failed instance would block the next start.
		if err := p.do(ctx, "stop"); err != nil {
			return why, err
		}
	}
	if !running {
		if err := p.do(ctx, "start"); err != nil {
			return err.Error(), err
		}
	}

	// An agent sets a score, through standIn, only where its instance may be promoted.
	scoreFile := filepath.Join(p.programTracker.scoresDir(), p.instance)
	if _, err := os.Stat(scoreFile); errors.Is(err, os.ErrNotExist) {
		return "the resource agent has set no promotion score on this node, because the data there is incomplete or " +
			"not known to be the latest", nil
	}
	return "", nil
}

func (p promotable) start(ctx context.Context) error {
	if _, err := p.runUnpromoted(ctx); err != nil {
		return err
	}
	return p.do(ctx, "promote")
}

// stop only demotes the local instance, which keeps running unpromoted.
func (p promotable) stop(ctx context.Context) error {
	if state, _ := p.check(ctx); state == down {
		return nil // agents refuse to demote a resource that is not running
	}
	return p.do(ctx, "demote")
}

// limit implements resource. For the agent, a start also includes a promotion, and a stop is a
// demotion.
func (p promotable) limit(action string) time.Duration {
	switch action {
	case "start":
		return p.agent.limit("start") + p.agent.limit("promote")
	case "stop":
		return p.agent.limit("demote")
	}
	return p.agent.limit(action)
}

// standIns lists the Pacemaker programs that agents call and that this program emulates. Agents
// need them only to set their promotion score.
var standIns = []string{"crm_attribute", "crm_master", "crm_node", "crm_resource"}

// scoresEnv is the environment variable that names the directory of promotion scores.
const scoresEnv = "HOLDFAST_SCORES"

// StandIn emulates a Pacemaker program for resource agents if the process was started under that
// program's name. args is the full argument list, starting with the program name. StandIn returns
// the exit code and whether it emulated a program.
func StandIn(args []string) (code int, emulated bool) {
	name := filepath.Base(args[0])
	if !slices.Contains(standIns, name) || os.Getenv(scoresEnv) == "" {
		return 0, false
	}

	err := standIn(name, args[1:])
	if err != nil {
		fmt.Fprintln(os.Stderr, err)
		return 1, true
	}
	return 0, true
}

// standIn emulates the named program. crm_master and crm_attribute set, delete or print the calling
// agent's promotion score, which is kept in a file.
func standIn(name string, args []string) error {
	switch name {
	case "crm_resource":
		return nil // the agent does not need to know where other instances run
	case "crm_node":
		host, err := os.Hostname()
		fmt.Println(host)
		return err
	}

	aboutPromotion := slices.ContainsFunc(args, func(arg string) bool {
		return strings.HasPrefix(arg, "-p") || strings.HasPrefix(arg, "--promotion")
	})
	if name == "crm_attribute" && !aboutPromotion {
		return errors.New("this resource agent requires Pacemaker node attributes, which are not supported")
	}

	file := filepath.Join(os.Getenv(scoresEnv), filepath.Base(os.Getenv("OCF_RESOURCE_INSTANCE")))
	for i, arg := range args {
		value, update := strings.CutPrefix(arg, "--update=")
		if arg == "-v" && i+1 < len(args) {
			value = args[i+1]
			update = true
		}

		switch {
		case update:
			if _, err := strconv.Atoi(value); err != nil {
				return fmt.Errorf("invalid score %q", value)
			}
			return os.WriteFile(file, []byte(value), 0o600)
		case arg == "-D" || arg == "--delete":
			if err := os.Remove(file); !errors.Is(err, os.ErrNotExist) {
				return err
			}
			return nil
		case arg == "-G" || arg == "--query":
			score, err := os.ReadFile(file)
			fmt.Println(string(score))
			return err
		}
	}
	return fmt.Errorf("%s does not support the arguments %q", name, args)
}

// makeStandIns creates the stand-ins as symbolic links to this program, which work even on a noexec
// file system.
func (s programTracker) makeStandIns() error {
	self, err := os.Executable()
	if err != nil {
		return err
	}

	for _, dir := range []string{s.standInsDir(), s.scoresDir()} {
		if err := os.MkdirAll(dir, 0o700); err != nil {
			return err
		}
	}

	// The nfsnotify agent looks for this program next to Pacemaker's programs.
	programs := map[string]string{"sm-notify": "/sbin/sm-notify"}
	for _, name := range standIns {
		programs[name] = self
	}

	for name, program := range programs {
		link := filepath.Join(s.standInsDir(), name)
		if target, err := os.Readlink(link); err == nil && target == program {
			continue
		}
		if err := os.Remove(link); err != nil && !errors.Is(err, os.ErrNotExist) {
			return err
		}
		if err := os.Symlink(program, link); err != nil {
			return err
		}
	}
	return nil
}
