// Package boot turns an instance into a one-node cluster whose whole state is on an EBS volume, and
// reports the node's health to Auto Scaling and CloudWatch.
package boot

import (
	"errors"
	"fmt"
	"net/netip"
	"path/filepath"
	"strconv"
	"strings"
	"time"

	"holdfast/cloud/aws/internal/amazon"
	"holdfast/cloud/aws/internal/ebs"
	"holdfast/cloud/aws/internal/publish"
	"holdfast/internal/cluster/config"
)

// Settings are the flags of `holdfast-aws boot`.
type Settings struct {
	Volume    string `json:"volume,omitempty"`
	VolumeTag string `json:"volume_tag,omitempty"`
	Mount     string `json:"mount"`

	// These apply only to the first use of the disk.
	Adopt   string   `json:"adopt,omitempty"`
	Format  bool     `json:"format,omitempty"`
	Clients []string `json:"clients,omitempty"`

	Route   string `json:"route,omitempty"`
	Address string `json:"address,omitempty"`
	DNSName string `json:"dns_name,omitempty"`
	DNSZone string `json:"dns_zone,omitempty"`
	DNSTTL  int    `json:"dns_ttl"`

	OtherZone      time.Duration `json:"other_zone_ns,omitempty"`
	Wait           time.Duration `json:"wait_ns"`
	UnhealthyAfter time.Duration `json:"unhealthy_after_ns"`
}

// Validate returns an error that names the flag to correct.
func (s *Settings) Validate() error {
	key, value, _ := strings.Cut(s.VolumeTag, "=")
	switch {
	case (s.Volume == "") == (s.VolumeTag == ""):
		return errors.New("specify the EBS volume with either --volume or --volume-tag")
	case s.Volume != "" && !amazon.IsID("vol", s.Volume):
		return fmt.Errorf("--volume: %q is not the ID of a volume, such as vol-0123456789abcdef0", s.Volume)
	case s.VolumeTag != "" && (key == "" || value == "" || strings.ContainsAny(value, `*?\`) || strings.HasPrefix(key, "aws:")):
		return errors.New("--volume-tag: write KEY=VALUE without wildcards, such as Name=nfs-master-volume")
	case !filepath.IsAbs(s.Mount) || filepath.Clean(s.Mount) != s.Mount || s.Mount == "/":
		return errors.New("--mount: specify the absolute path of a directory, such as /mnt/nfs")
	case s.Adopt != "" && s.Format:
		return errors.New("--adopt is for a disk with files, and --format for a blank one; use one of them")
	case s.Adopt != "" && (!filepath.IsLocal(s.Adopt) || filepath.Clean(s.Adopt) == "."):
		return errors.New("--adopt: name a file relative to the top of the disk, such as .NFSMASTER")
	case (s.Adopt != "" || s.Format) != (len(s.Clients) > 0):
		return errors.New("the first use of a disk needs --client together with --adopt or --format; later, `holdfast export` changes the clients")
	case s.Route != "" && s.Address != "":
		return errors.New("use either --route or --address")
	case s.Route == "" && s.Address == "" && s.DNSName == "":
		return errors.New("specify how clients find the server: --route, --address or --dns-name")
	case (s.DNSName == "") != (s.DNSZone == ""):
		return errors.New("--dns-name and --dns-zone need each other")
	case s.Address != "" && s.OtherZone != 0:
		return errors.New("--address cannot leave its zone; with --other-zone, use --route or --dns-name")
	case s.OtherZone < 0 || s.Wait <= 0 || s.UnhealthyAfter <= 0:
		return errors.New("--other-zone, --wait and --unhealthy-after must be positive")
	}
	for _, c := range s.Clients {
		if _, err := config.ParseClient(c); err != nil {
			return fmt.Errorf("--client %s: %w", c, err)
		}
	}
	_, err := s.targets()
	return err
}

// Selector returns the selector of the EBS volume.
func (s *Settings) Selector() ebs.Selector {
	key, value, _ := strings.Cut(s.VolumeTag, "=")
	return ebs.Selector{ID: s.Volume, Key: key, Value: value}
}

// agentCall is a resource agent with its parameters.
type agentCall struct {
	name string
	with []string
}

// agents returns the agent of the volume's address, followed by the agent of a name for that
// address, if there is one.
func (s *Settings) agents() (all []agentCall) {
	record := agentCall{"aws-route53", []string{"zone=" + s.DNSZone, "name=" + s.DNSName, "ttl=" + strconv.Itoa(s.DNSTTL)}}
	if ip := s.Route + s.Address; ip != "" {
		name := "aws-route"
		if s.Address != "" {
			name = "aws-address"
		}
		all = append(all, agentCall{name, []string{"ip=" + ip}})
		record.with = append(record.with, "ip="+ip)
	}
	if s.DNSName != "" {
		all = append(all, record)
	}
	return all
}

// targets parses the result of agents.
func (s *Settings) targets() (all []publish.Target, err error) {
	for _, a := range s.agents() {
		t, err := publish.Named(a.name).Parse(a.with)
		if err != nil {
			return nil, err
		}
		all = append(all, t)
	}
	return all, nil
}

// setAddress makes a volume's address match the settings on an instance with the given primary
// address and interface.
func (s *Settings) setAddress(v *config.VolumeSpec, own netip.Addr, device string) {
	a := s.agents()[0]
	v.Address = config.Address{Kind: config.AddressListen, Lifetime: v.Address.Lifetime, Agent: publish.Provider + ":" + a.name, With: a.with}
	if ip, err := netip.ParseAddr(s.Route + s.Address); err == nil {
		own, v.Address.Kind, v.Address.IP, v.Address.Device = ip, config.AddressAgent, config.Prefix(netip.PrefixFrom(ip, ip.BitLen())), device
	}
	v.Listen = netip.AddrPortFrom(own, config.DefaultNFSPort).String()
}

// Permissions lists the calls that an instance with these valid settings makes.
func (s *Settings) Permissions(scope amazon.Scope) []amazon.Permission {
	all := s.Selector().Permissions(scope, s.OtherZone)
	targets, _ := s.targets()
	for _, t := range targets {
		all = append(all, t.Permissions(scope)...)
	}
	return append(all, healthPermissions(scope)...)
}
