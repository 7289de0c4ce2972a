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

// promotable is an agent that runs on all nodes of a group, and is promoted on the one that has it,
// such as DRBD: for the group it runs where it is promoted.
type promotable struct{ *agent }

// attendant is a resource of which something runs on the nodes, too, that do not have the group.
type attendant interface {
	// attend starts that. unfit is why the resource could not run here as it should.
	attend(ctx context.Context) (unfit string, err error)
}

// promotableEnv is what Pacemaker tells agents that are promoted.
var promotableEnv = []string{
	"OCF_RESKEY_CRM_meta_clone_max=2", "OCF_RESKEY_CRM_meta_clone_node_max=1", "OCF_RESKEY_CRM_meta_notify=false",
	"OCF_RESKEY_CRM_meta_promoted_max=1", "OCF_RESKEY_CRM_meta_promoted_node_max=1", "OCF_RESKEY_CRM_meta_master_max=1", "OCF_RESKEY_CRM_meta_master_node_max=1",
}

var errNotPromoted = errors.New("it is not promoted here")

func newPromotable(s starts, provider, kind, instance string, with []string) promotable {
	a := newAgent(s, provider, kind, instance, with)
	a.env = append(a.env, promotableEnv...)
	return promotable{a}
}

func (p promotable) check(ctx context.Context) (condition, error) {
	code, why, err := p.call(ctx, "monitor", 0)
	switch {
	case err != nil:
		return ailing, err
	case code == ocfRunningPromoted:
		return up, nil
	case code == ocfOK:
		return down, errNotPromoted
	}
	return ofCode(code, why)
}

func (p promotable) attend(ctx context.Context) (unfit string, err error) {
	code, why, err := p.call(ctx, "monitor", 0)
	if err != nil {
		return "", err
	}
	if code != ocfOK && code != ocfRunningPromoted {
		if code != ocfNotRunning {
			// What is left of one that has failed is in the way of the next.
			if err := p.do(ctx, "stop"); err != nil {
				return why, err
			}
		}
		if err := p.do(ctx, "start"); err != nil {
			return err.Error(), err
		}
	}
	if _, err := os.Stat(filepath.Join(p.starts.scores(), p.instance)); errors.Is(err, os.ErrNotExist) {
		return "its agent does not want to be promoted there: the data is not complete, or not known to be the newest", nil
	}
	return "", nil
}

func (p promotable) start(ctx context.Context) error {
	if _, err := p.attend(ctx); err != nil {
		return err
	}
	return p.do(ctx, "promote")
}

func (p promotable) stop(ctx context.Context) error {
	if is, _ := p.check(ctx); is == down {
		return nil // agents refuse to demote what does not run
	}
	return p.do(ctx, "demote")
}

func (p promotable) limit(action string) time.Duration {
	switch action {
	case "start":
		return p.agent.limit("start") + p.agent.limit("promote")
	case "stop":
		return p.agent.limit("demote")
	}
	return p.agent.limit(action)
}

// standIns are the programs of Pacemaker that agents call. The most they do with them is to say how
// much they want to be promoted.
var standIns = []string{"crm_attribute", "crm_master", "crm_node", "crm_resource"}

// scoresEnv names the folder in which agents' scores are.
const scoresEnv = "HOLDFAST_SCORES"

// StandIn does what a program of Pacemaker does for agents, if the process was started by the name
// of one: args are all of its arguments, its name first. It returns the exit code.
func StandIn(args []string) (code int, is bool) {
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

func standIn(name string, args []string) error {
	switch name {
	case "crm_resource":
		return nil // where others run it is no business of the agent
	case "crm_node":
		host, err := os.Hostname()
		fmt.Println(host)
		return err
	}
	file := filepath.Join(os.Getenv(scoresEnv), filepath.Base(os.Getenv("OCF_RESOURCE_INSTANCE")))
	if name == "crm_attribute" && !slices.ContainsFunc(args, func(a string) bool { return strings.HasPrefix(a, "-p") || strings.HasPrefix(a, "--promotion") }) {
		return errors.New("attributes of nodes are Pacemaker's: this agent needs it")
	}
	for i, a := range args {
		value, update := strings.CutPrefix(a, "--update=")
		if a == "-v" && i+1 < len(args) {
			value, update = args[i+1], true
		}
		switch {
		case update:
			if _, err := strconv.Atoi(value); err != nil {
				return fmt.Errorf("%q is no score", value)
			}
			return os.WriteFile(file, []byte(value), 0o600)
		case a == "-D", a == "--delete":
			if err := os.Remove(file); !errors.Is(err, os.ErrNotExist) {
				return err
			}
			return nil
		case a == "-G", a == "--query":
			score, err := os.ReadFile(file)
			fmt.Println(string(score))
			return err
		}
	}
	return fmt.Errorf("%s does not know %q", name, args)
}

// makeStandIns makes the stand-ins: links to this program, as a file system on which nothing may be
// run can have them, too.
func (s starts) makeStandIns() error {
	self, err := os.Executable()
	if err != nil {
		return err
	}
	for _, folder := range []string{s.standIns(), s.scores()} {
		if err := os.MkdirAll(folder, 0o700); err != nil {
			return err
		}
	}
	// The agent nfsnotify looks for this one beside Pacemaker's programs.
	programs := map[string]string{"sm-notify": "/sbin/sm-notify"}
	for _, name := range standIns {
		programs[name] = self
	}
	for name, program := range programs {
		link := filepath.Join(s.standIns(), name)
		if to, err := os.Readlink(link); err == nil && to == program {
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
