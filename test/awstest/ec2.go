package awstest

import (
	"cmp"
	"fmt"
	"maps"
	"net/http"
	"net/netip"
	"net/url"
	"slices"
	"strings"
	"time"
)

// selects reports whether the filters of a query match a resource with the given attributes.
func selects(q url.Values, attributes map[string]string) bool {
	for n := 1; q.Has(fmt.Sprintf("Filter.%d.Name", n)); n++ {
		if have, ok := attributes[q.Get(fmt.Sprintf("Filter.%d.Name", n))]; !ok || have != q.Get(fmt.Sprintf("Filter.%d.Value.1", n)) {
			return false
		}
	}
	return true
}

func tagsOf(q url.Values, prefix string) map[string]string {
	tags := map[string]string{}
	for n := 1; q.Has(fmt.Sprintf("%s.%d.Key", prefix, n)); n++ {
		tags[q.Get(fmt.Sprintf("%s.%d.Key", prefix, n))] = q.Get(fmt.Sprintf("%s.%d.Value", prefix, n))
	}
	return tags
}

func (c *Cloud) describeEC2(k *call) (string, *refusal) {
	var items []string
	switch k.action {
	case "DescribeVolumes":
		for _, v := range c.volumes {
			attributes := tagged("", "tag:", v.Tags).keys
			attributes["volume-id"] = v.ID
			if selects(k.q, attributes) {
				items = append(items, v.xml())
			}
		}
		return el("volumeSet", items...), nil
	case "DescribeSnapshots":
		for _, s := range c.snapshots {
			attributes := tagged("", "tag:", s.tags).keys
			attributes["volume-id"], attributes["status"] = s.volume, s.state
			if id := k.q.Get("SnapshotId.1"); (id == "" || id == s.id) && selects(k.q, attributes) {
				items = append(items, el("item", text("snapshotId", s.id), text("status", s.state), text("startTime", s.at.UTC().Format(time.RFC3339)), text("progress", "0%")))
			}
		}
		return el("snapshotSet", items...), nil
	case "DescribeVolumeStatus":
		v := c.volume(k.q.Get("VolumeId.1"))
		if v == nil {
			return "", refuse("InvalidVolume.NotFound", "The volume does not exist")
		}
		status := map[bool]string{false: "ok", true: "impaired"}[v.Zone == c.downZone]
		return el("volumeStatusSet", el("item", text("volumeId", v.ID), el("volumeStatus", text("status", status)))), nil
	case "DescribeRouteTables":
		// Two tables to a page.
		first := max(slices.IndexFunc(c.tables, func(t *table) bool { return t.id == k.q.Get("NextToken") }), 0)
		for _, t := range c.tables[first:] {
			if len(items) == 2 {
				return el("routeTableSet", items...) + text("nextToken", t.id), nil
			}
			items = append(items, c.tableXML(t))
		}
		return el("routeTableSet", items...), nil
	}
	id := k.q.Get("InstanceId.1") + k.q.Get("NetworkInterfaceId.1")
	i := c.instance(id)
	if i == nil {
		return "", refuse("InvalidInstanceID.NotFound", "The ID '%s' does not exist", id)
	}
	switch k.action {
	case "DescribeInstances":
		for _, v := range c.volumes {
			if v.Holder == i {
				items = append(items, el("item", text("deviceName", v.Device)))
			}
		}
		return el("reservationSet", el("item", el("instancesSet", el("item", text("instanceId", i.ID), el("instanceState", text("name", cmp.Or(i.Described, i.State))), el("blockDeviceMapping", items...))))), nil
	case "DescribeInstanceStatus":
		status := map[bool]string{false: "ok", true: "impaired"}[i.Impaired]
		return el("instanceStatusSet", el("item", text("instanceId", i.ID), el("systemStatus", text("status", "ok")), el("instanceStatus", text("status", status)))), nil
	case "DescribeNetworkInterfaces":
		for _, ip := range append([]string{i.IP.String()}, i.Secondary...) {
			items = append(items, el("item", text("privateIpAddress", ip)))
		}
		return el("networkInterfaceSet", el("item", text("networkInterfaceId", i.NIC), text("sourceDestCheck", i.Filtered), el("privateIpAddressesSet", items...))), nil
	}
	return "", refuse("InvalidAction", "the model has no %s", k.action)
}

func (v *Volume) xml() string {
	var tags, attachments []string
	for key, value := range v.Tags {
		tags = append(tags, el("item", text("key", key), text("value", value)))
	}
	if v.Holder != nil {
		attachments = append(attachments, el("item", text("instanceId", v.Holder.ID), text("device", v.Device), text("status", v.Attachment)))
	}
	return el("item", text("volumeId", v.ID), text("availabilityZone", v.Zone), text("status", v.State), text("snapshotId", v.Snapshot), text("size", 4),
		text("volumeType", "gp2"), text("iops", 100), text("multiAttachEnabled", v.MultiAttach), el("tagSet", tags...), el("attachmentSet", attachments...))
}

func (c *Cloud) tableXML(t *table) string {
	routes := []string{el("item", text("destinationCidrBlock", c.Range), text("gatewayId", "local"), text("state", "active"))}
	for to, i := range t.routes {
		state := map[bool]string{true: "active", false: "blackhole"}[i.State == "running"]
		routes = append(routes, el("item", text("destinationCidrBlock", to), text("networkInterfaceId", i.NIC), text("state", state)))
	}
	var association string
	if t.gateway {
		association = el("item", text("gatewayId", "igw-1"))
	}
	return el("item", text("routeTableId", t.id), el("routeSet", routes...), el("associationSet", association))
}

func (c *Cloud) changeEC2(k *call) (string, *refusal) {
	id := k.q.Get("InstanceId") + k.q.Get("InstanceId.1") + k.q.Get("NetworkInterfaceId")
	i := c.instance(id)
	if id != "" && i == nil {
		return "", refuse("InvalidInstanceID.NotFound", "The ID '%s' does not exist", id)
	}
	id = k.q.Get("VolumeId") + k.q.Get("ResourceId.1")
	v := c.volume(id)
	if id != "" && v == nil {
		return "", refuse("InvalidVolume.NotFound", "The volume '%s' does not exist", id)
	}
	switch k.action {
	case "CreateRoute", "ReplaceRoute":
		return "", c.changeRoute(k, i)
	case "ModifyNetworkInterfaceAttribute":
		no := c.permit(k, c.inVPC("network-interface", i.NIC))
		if no == nil {
			i.Filtered = k.q.Get("SourceDestCheck.Value") != "false"
			c.mirror(k.q)
		}
		return "", no
	case "AssignPrivateIpAddresses":
		return "", c.assign(k, i)
	case "StopInstances", "StartInstances":
		no := c.power(k, i)
		return el("instancesSet", el("item", text("instanceId", i.ID), el("currentState", text("name", i.State)))), no
	case "AttachVolume":
		return "", c.attach(k, v, i)
	case "DetachVolume":
		return "", c.detach(k, v, i)
	case "CreateTags":
		no := c.permit(k, v.resource())
		if no == nil {
			maps.Copy(v.Tags, tagsOf(k.q, "Tag"))
			c.mirror(k.q)
		}
		return "", no
	case "CreateSnapshot":
		return c.createSnapshot(k, v)
	case "CreateVolume":
		return c.createVolume(k)
	}
	return "", refuse("InvalidAction", "the model has no %s", k.action)
}

func (c *Cloud) changeRoute(k *call, i *Instance) *refusal {
	t := find(c.tables, func(t *table) bool { return t.id == k.q.Get("RouteTableId") })
	if t == nil {
		return refuse("InvalidRouteTableID.NotFound", "The routeTable ID does not exist")
	}
	if no := c.permit(k, c.inVPC("route-table", t.id)); no != nil {
		return no
	}
	to := k.q.Get("DestinationCidrBlock")
	switch p, err := netip.ParsePrefix(to); {
	case err != nil, t.gateway, netip.MustParsePrefix(c.Range).Overlaps(p):
		return refuse("InvalidParameterValue", "Route destination doesn't match any subnet CIDR blocks")
	case k.action == "ReplaceRoute" && t.routes[to] == nil:
		return refuse("InvalidParameterValue", "There is no route defined for '%s' in the route table. Use CreateRoute instead.", to)
	case k.action == "CreateRoute" && t.routes[to] != nil:
		return refuse("RouteAlreadyExists", "The route identified by %s already exists.", to)
	}
	c.route(t, to, i)
	return nil
}

// route changes a route. The network follows after the delay.
func (c *Cloud) route(t *table, to string, i *Instance) {
	action := map[bool]string{true: "CreateRoute", false: "ReplaceRoute"}[t.routes[to] == nil]
	c.mirror(query(action, "RouteTableId", t.id, "DestinationCidrBlock", to, "NetworkInterfaceId", i.NIC))
	t.routes[to] = i
	c.later("", func() {
		if t.routes[to] == i && !i.Filtered {
			c.effect("route", i, to, t.id)
		}
	})
}

func (c *Cloud) assign(k *call, i *Instance) *refusal {
	if no := c.permit(k, c.inVPC("network-interface", i.NIC)); no != nil {
		return no
	}
	ip := k.q.Get("PrivateIpAddress.1")
	holder := find(c.instances, func(o *Instance) bool { return slices.Contains(o.Secondary, ip) })
	switch addr, err := netip.ParseAddr(ip); {
	case err != nil || !i.Subnet.Contains(addr):
		return refuse("InvalidParameterValue", "Address does not fall within the subnet's address range")
	case slices.ContainsFunc(c.instances, func(o *Instance) bool { return o.IP == addr }):
		return refuse("InvalidParameterValue", "The primary IP address of an interface cannot be moved")
	case holder != nil && k.q.Get("AllowReassignment") != "true":
		return refuse("InvalidParameterValue", "[%s] assigned, but move is not allowed.", ip)
	case holder != nil:
		holder.Secondary = slices.DeleteFunc(holder.Secondary, func(s string) bool { return s == ip })
		c.mirror(query("UnassignPrivateIpAddresses", "NetworkInterfaceId", holder.NIC, "PrivateIpAddress.1", ip))
	}
	i.Secondary = append(i.Secondary, ip)
	c.mirror(k.q)
	c.later("", func() { c.effect("assign", i, ip, "") })
	return nil
}

func (c *Cloud) power(k *call, i *Instance) *refusal {
	if no := c.permit(k, i.resource()); no != nil {
		return no
	}
	from := "running"
	through := "stopping"
	to := "stopped"
	effect := "stop"
	if k.action == "StartInstances" {
		from = "stopped"
		through = "pending"
		to = "running"
		effect = "start"
	}
	switch i.State {
	case through, to:
		return nil
	case from:
	default:
		return refuse("IncorrectInstanceState", "The instance '%s' is %s.", i.ID, i.State)
	}
	i.State = through
	if to == "stopped" && k.q.Get("Force") != "true" {
		return nil // the instances of these tests hang, and never finish a shutdown
	}
	c.later(i.Zone, func() {
		c.effect(effect, i, "", "")
		i.State = to
		c.mirror(k.q)
	})
	return nil
}

func (c *Cloud) attach(k *call, v *Volume, i *Instance) *refusal {
	if no := c.permit(k, v.resource(), i.resource()); no != nil {
		return no
	}
	device := k.q.Get("Device")
	switch {
	case v.Holder != nil:
		return refuse("VolumeInUse", "%s is already attached to an instance", v.ID)
	case v.State != "available":
		return refuse("IncorrectState", "%s is not 'available'.", v.ID)
	case v.Zone != i.Zone:
		return refuse("InvalidVolume.ZoneMismatch", "The volume '%s' is not in the same availability zone as instance '%s'", v.ID, i.ID)
	case slices.ContainsFunc(c.volumes, func(o *Volume) bool { return o.Holder == i && o.Device == device }):
		return refuse("InvalidParameterValue", "Attachment point %s is already in use", device)
	}
	v.State = "in-use"
	v.Holder = i
	v.Attachment = "attaching"
	v.Device = device
	c.later(v.Zone, func() {
		c.effect("attach", i, v.ID, device)
		v.Attachment = "attached"
		c.mirror(k.q)
	})
	return nil
}

func (c *Cloud) detach(k *call, v *Volume, i *Instance) *refusal {
	if no := c.permit(k, v.resource(), i.resource()); no != nil {
		return no
	}
	if v.Holder != i || v.Attachment == "attaching" {
		return refuse("IncorrectState", "Volume '%s' is not attached to '%s'.", v.ID, i.ID)
	}
	if k.q.Get("Force") == "true" && i.State != "stopped" {
		c.t.Errorf("%s is detached by force from %s, which is %s and may be writing", v.ID, i.ID, i.State)
	}
	v.Attachment = "detaching"
	c.later(v.Zone, func() {
		if v.Holder == i {
			c.release(v)
		}
	})
	return nil
}

func (c *Cloud) release(v *Volume) {
	c.effect("detach", v.Holder, v.ID, v.Device)
	c.mirror(query("DetachVolume", "VolumeId", v.ID, "InstanceId", v.Holder.ID, "Device", v.Device))
	v.State = "available"
	v.Holder = nil
}

func (c *Cloud) createSnapshot(k *call, v *Volume) (string, *refusal) {
	tags := tagsOf(k.q, "TagSpecification.1.Tag")
	if len(tags) > 0 && !c.policy.allows("ec2:CreateTags", resource{snapshotARN("*"), map[string]string{"ec2:CreateAction": "CreateSnapshot"}}) {
		return "", &refusal{http.StatusForbidden, "UnauthorizedOperation", "You are not authorized to perform ec2:CreateTags."}
	}
	if no := c.permit(k, v.resource(), resource{arn: snapshotARN("*")}); no != nil {
		return "", no
	}
	if v.Zone == c.downZone {
		return "", &refusal{http.StatusInternalServerError, "InternalError", "An internal error has occurred"}
	}
	s := &snapshot{id: c.create("snap", "snapshotId", k.q), volume: v.ID, state: "pending", at: time.Now(), tags: tags}
	c.snapshots = append(c.snapshots, s)
	c.effect("snapshot", nil, s.id, v.ID)
	if c.Moto != "" {
		s.state = "completed" // as moto says at once
	}
	outcome := "completed"
	if v.FailSnapshots > 0 {
		outcome = "error"
		v.FailSnapshots = v.FailSnapshots - 1
	}
	time.AfterFunc(v.SnapshotTime, func() { c.later(v.Zone, func() { s.state = outcome }) })
	return text("snapshotId", s.id), nil
}

func (c *Cloud) createVolume(k *call) (string, *refusal) {
	v := &Volume{Zone: k.q.Get("AvailabilityZone"), State: "creating", Snapshot: k.q.Get("SnapshotId"), Tags: tagsOf(k.q, "TagSpecification.1.Tag")}
	if !c.policy.allows("ec2:CreateTags", resource{ec2ARN("volume", "*"), map[string]string{"ec2:CreateAction": "CreateVolume"}}) {
		return "", &refusal{http.StatusForbidden, "UnauthorizedOperation", "You are not authorized to perform ec2:CreateTags."}
	}
	s := find(c.snapshots, func(s *snapshot) bool { return s.id == v.Snapshot })
	if s == nil {
		return "", refuse("InvalidSnapshot.NotFound", "The snapshot does not exist")
	}
	if no := c.permit(k, tagged(ec2ARN("volume", "*"), "aws:RequestTag/", v.Tags), s.resource()); no != nil {
		return "", no
	}
	token := k.q.Get("ClientToken")
	switch earlier := c.tokens[token]; {
	case earlier != nil && (earlier.Zone != v.Zone || earlier.Snapshot != v.Snapshot):
		return "", refuse("IdempotentParameterMismatch", "The client token was used with different parameters")
	case earlier != nil:
		return text("volumeId", earlier.ID), nil
	case len(token) > 64:
		return "", refuse("InvalidParameterValue", "The client token is too long")
	case s.state != "completed":
		return "", refuse("IncorrectState", "Snapshot is in invalid state")
	case k.q.Get("VolumeType") == "gp2" && k.q.Has("Iops"):
		return "", refuse("InvalidParameterCombination", "The parameter iops is not supported for gp2 volumes.")
	}
	for key := range v.Tags {
		if strings.HasPrefix(key, "aws:") {
			return "", refuse("InvalidParameterValue", "Tag keys starting with 'aws:' are reserved for internal use")
		}
	}
	v.ID = c.create("vol", "volumeId", k.q)
	c.volumes = append(c.volumes, v)
	c.tokens[token] = v
	c.effect("restore", nil, v.ID, v.Snapshot)
	outcome := "available"
	if from := c.volume(s.volume); from.FailCopies > 0 {
		outcome = "error"
		from.FailCopies = from.FailCopies - 1
	}
	c.later(v.Zone, func() { v.State = outcome })
	return text("volumeId", v.ID), nil
}
