package awstest

import (
	"encoding/json"
	"regexp"
	"slices"
	"strings"
)

// policy is an IAM policy, in the subset of the language that holdfast-aws prints.
type policy struct {
	Statement []struct {
		Effect    string
		Action    []string
		Resource  string
		Condition map[string]map[string][]string
	}
}

// resource is something that a call needs permission for, with the keys that conditions can test.
type resource struct {
	arn  string
	keys map[string]string
}

// SetPolicy makes the cloud refuse the calls that the policy does not allow. Without a policy, it
// allows all calls.
func (c *Cloud) SetPolicy(text []byte) error {
	p := new(policy)
	if err := json.Unmarshal(text, p); err != nil {
		return err
	}
	c.Change(func() { c.policy = p })
	return nil
}

func matches(pattern, text string) bool {
	return regexp.MustCompile("^" + strings.ReplaceAll(regexp.QuoteMeta(pattern), `\*`, ".*") + "$").MatchString(text)
}

// allows reports whether the action is allowed on all resources. An action without resources needs
// a statement for "*".
func (p *policy) allows(action string, needs ...resource) bool {
	if len(needs) == 0 {
		needs = []resource{{arn: "*"}}
	}
	return p == nil || !slices.ContainsFunc(needs, func(r resource) bool { return !p.allowsOne(action, r) })
}

func (p *policy) allowsOne(action string, r resource) bool {
	for _, s := range p.Statement {
		ok := s.Effect == "Allow" && slices.Contains(s.Action, action) && matches(s.Resource, r.arn)
		for operator, keys := range s.Condition {
			for key, values := range keys {
				have, present := r.keys[key]
				switch operator {
				case "StringEquals", "ForAllValues:StringEquals":
					ok = ok && present && slices.Contains(values, have)
				case "ArnLike":
					ok = ok && slices.ContainsFunc(values, func(v string) bool { return matches(v, have) })
				default:
					ok = false
				}
			}
		}
		if ok {
			return true
		}
	}
	return false
}

const account = "123456789012"

func ec2ARN(kind, id string) string {
	return "arn:aws:ec2:" + Region + ":" + account + ":" + kind + "/" + id
}

func (c *Cloud) inVPC(kind, id string) resource {
	return resource{ec2ARN(kind, id), map[string]string{"ec2:Vpc": ec2ARN("vpc", c.VPC)}}
}

func tagged(arn, prefix string, tags map[string]string) resource {
	r := resource{arn, map[string]string{}}
	for key, value := range tags {
		r.keys[prefix+key] = value
	}
	return r
}

func (v *Volume) resource() resource {
	return tagged(ec2ARN("volume", v.ID), "aws:ResourceTag/", v.Tags)
}

func (i *Instance) resource() resource {
	return tagged(ec2ARN("instance", i.ID), "aws:ResourceTag/", map[string]string{"aws:autoscaling:groupName": i.Group})
}

func snapshotARN(id string) string { return "arn:aws:ec2:" + Region + "::snapshot/" + id }

func (s *snapshot) resource() resource {
	r := tagged(snapshotARN(s.id), "aws:ResourceTag/", s.tags)
	r.keys["ec2:ParentVolume"] = ec2ARN("volume", s.volume)
	return r
}
