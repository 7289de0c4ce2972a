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
func selects(params url.Values, attributes map[string]string) bool {
	for n := 1; params.Has(fmt.Sprintf("Filter.%d.Name", n)); n++ {
		name := params.Get(fmt.Sprintf("Filter.%d.Name", n))
		want := params.Get(fmt.Sprintf("Filter.%d.Value.1", n))
		if have, ok := attributes[name]; !ok || have != want {
			return false
		}
	}
	return true
}

// tagsOf returns the tags in the parameters PREFIX.N.Key and PREFIX.N.Value.
func tagsOf(params url.Values, prefix string) map[string]string {
	tags := map[string]string{}
	for n := 1; params.Has(fmt.Sprintf("%s.%d.Key", prefix, n)); n++ {
		key := params.Get(fmt.Sprintf("%s.%d.Key", prefix, n))
		tags[key] = params.Get(fmt.Sprintf("%s.%d.Value", prefix, n))
	}
	return tags
}

// tagAttributes returns tags under the names by which filters select them.
func tagAttributes(tags map[string]string) map[string]string {
	return tagged("" /* arn */, "tag:", tags).keys
}

// describeEC2 answers the calls of EC2 that change nothing.
func (c *Cloud) describeEC2(req *call) (string, *refusal) {
	switch req.action {
	case "DescribeVolumes":
		return c.describeVolumes(req), nil
	case "DescribeSnapshots":
		return c.describeSnapshots(req), nil
	case "DescribeVolumeStatus":
		return c.describeVolumeStatus(req)
	case "DescribeRouteTables":
		return c.describeRouteTables(req), nil
	}

	// The other calls name one instance, or its interface.
	id := req.params.Get("InstanceId.1") + req.params.Get("NetworkInterfaceId.1")
	instance := c.instance(id)
	if instance == nil {
		return "", refuse("InvalidInstanceID.NotFound", "The ID '%s' does not exist", id)
	}

	switch req.action {
	case "DescribeInstances":
		return c.describeInstance(instance), nil
	case "DescribeInstanceStatus":
		return describeInstanceStatus(instance), nil
	case "DescribeNetworkInterfaces":
		return describeInterface(instance), nil
	}
	return "", refuse("InvalidAction", "the model has no %s", req.action)
}

func (c *Cloud) describeVolumes(req *call) string {
	var items []string
	for _, volume := range c.volumes {
		attributes := tagAttributes(volume.Tags)
		attributes["volume-id"] = volume.ID
		if selects(req.params, attributes) {
			items = append(items, volume.xml())
		}
	}
	return element("volumeSet", items...)
}

func (c *Cloud) describeSnapshots(req *call) string {
	id := req.params.Get("SnapshotId.1")
	var items []string
	for _, snap := range c.snapshots {
		if id != "" && id != snap.id {
			continue
		}

		attributes := tagAttributes(snap.tags)
		attributes["volume-id"] = snap.volume
		attributes["status"] = snap.state
		if selects(req.params, attributes) {
			items = append(items, element("item",
				leaf("snapshotId", snap.id),
				leaf("status", snap.state),
				leaf("startTime", snap.startedAt.UTC().Format(time.RFC3339)),
				leaf("progress", "0%")))
		}
	}
	return element("snapshotSet", items...)
}

// statusCheck returns the XML for the result of a status check.
func statusCheck(name string, impaired bool) string {
	status := "ok"
	if impaired {
		status = "impaired"
	}
	return element(name, leaf("status", status))
}

func (c *Cloud) describeVolumeStatus(req *call) (string, *refusal) {
	volume := c.volume(req.params.Get("VolumeId.1"))
	if volume == nil {
		return "", refuse("InvalidVolume.NotFound", "The volume does not exist")
	}

	item := element("item", leaf("volumeId", volume.ID), statusCheck("volumeStatus", volume.Zone == c.downZone))
	return element("volumeStatusSet", item), nil
}

// describeRouteTables returns a page of tables. A page's token is the ID of its first table.
func (c *Cloud) describeRouteTables(req *call) string {
	const tablesPerPage = 2
	first := slices.IndexFunc(c.tables, func(t *table) bool { return t.id == req.params.Get("NextToken") })
	if first < 0 {
		first = 0
	}

	var items []string
	for _, table := range c.tables[first:] {
		if len(items) == tablesPerPage {
			return element("routeTableSet", items...) + leaf("nextToken", table.id)
		}
		items = append(items, c.tableXML(table))
	}
	return element("routeTableSet", items...)
}

func (c *Cloud) describeInstance(instance *Instance) string {
	var devices []string
	for _, volume := range c.volumes {
		if volume.Holder == instance {
			devices = append(devices, element("item", leaf("deviceName", volume.Device)))
		}
	}

	item := element("item",
		leaf("instanceId", instance.ID),
		element("instanceState", leaf("name", cmp.Or(instance.StaleState, instance.State))),
		element("blockDeviceMapping", devices...))
	reservation := element("item", element("instancesSet", item))
	return element("reservationSet", reservation)
}

func describeInstanceStatus(instance *Instance) string {
	item := element("item",
		leaf("instanceId", instance.ID),
		statusCheck("systemStatus", false /* impaired */),
		statusCheck("instanceStatus", instance.Impaired))
	return element("instanceStatusSet", item)
}

func describeInterface(instance *Instance) string {
	var addresses []string
	for _, ip := range instance.addresses() {
		addresses = append(addresses, element("item", leaf("privateIpAddress", ip)))
	}

	item := element("item",
		leaf("networkInterfaceId", instance.NIC),
		leaf("sourceDestCheck", instance.SourceDestCheck),
		element("privateIpAddressesSet", addresses...))
	return element("networkInterfaceSet", item)
}

// addresses returns the primary address, followed by the secondary ones.
func (i *Instance) addresses() []string { return append([]string{i.IP.String()}, i.Secondary...) }

func (v *Volume) xml() string {
	var tags, attachments []string
	for key, value := range v.Tags {
		tags = append(tags, element("item", leaf("key", key), leaf("value", value)))
	}
	if v.Holder != nil {
		attachments = append(attachments, element("item",
			leaf("instanceId", v.Holder.ID),
			leaf("device", v.Device),
			leaf("status", v.Attachment)))
	}

	return element("item",
		leaf("volumeId", v.ID),
		leaf("availabilityZone", v.Zone),
		leaf("status", v.State),
		leaf("snapshotId", v.Snapshot),
		leaf("size", 4),
		leaf("volumeType", "gp2"),
		leaf("iops", 100),
		leaf("multiAttachEnabled", v.MultiAttach),
		element("tagSet", tags...),
		element("attachmentSet", attachments...))
}

func (c *Cloud) tableXML(table *table) string {
	local := element("item", leaf("destinationCidrBlock", c.Range), leaf("gatewayId", "local"), leaf("state", "active"))
	routes := []string{local}
	for destination, instance := range table.routes {
		state := "blackhole"
		if instance.State == "running" {
			state = "active"
		}
		routes = append(routes, element("item",
			leaf("destinationCidrBlock", destination),
			leaf("networkInterfaceId", instance.NIC),
			leaf("state", state)))
	}

	var association string
	if table.gateway {
		association = element("item", leaf("gatewayId", "igw-1"))
	}
	return element("item",
		leaf("routeTableId", table.id),
		element("routeSet", routes...),
		element("associationSet", association))
}

// changeEC2 executes the calls of EC2 that change something.
func (c *Cloud) changeEC2(req *call) (string, *refusal) {
	// Each action has its own name for these parameters, and sets at most one of them.
	instanceID := req.params.Get("InstanceId") + req.params.Get("InstanceId.1") + req.params.Get("NetworkInterfaceId")
	instance := c.instance(instanceID)
	if instanceID != "" && instance == nil {
		return "", refuse("InvalidInstanceID.NotFound", "The ID '%s' does not exist", instanceID)
	}

	volumeID := req.params.Get("VolumeId") + req.params.Get("ResourceId.1")
	volume := c.volume(volumeID)
	if volumeID != "" && volume == nil {
		return "", refuse("InvalidVolume.NotFound", "The volume '%s' does not exist", volumeID)
	}

	switch req.action {
	case "CreateRoute", "ReplaceRoute":
		return "", c.changeRoute(req, instance)
	case "ModifyNetworkInterfaceAttribute":
		if refused := c.permit(req, c.inVPC("network-interface", instance.NIC)); refused != nil {
			return "", refused
		}
		instance.SourceDestCheck = req.params.Get("SourceDestCheck.Value") != "false"
		c.repeatInMoto(req.params)
		return "", nil
	case "AssignPrivateIpAddresses":
		return "", c.assign(req, instance)
	case "StopInstances", "StartInstances":
		refused := c.power(req, instance)
		item := element("item", leaf("instanceId", instance.ID), element("currentState", leaf("name", instance.State)))
		return element("instancesSet", item), refused
	case "AttachVolume":
		return "", c.attach(req, volume, instance)
	case "DetachVolume":
		return "", c.detach(req, volume, instance)
	case "CreateTags":
		if refused := c.permit(req, volume.resource()); refused != nil {
			return "", refused
		}
		maps.Copy(volume.Tags, tagsOf(req.params, "Tag"))
		c.repeatInMoto(req.params)
		return "", nil
	case "CreateSnapshot":
		return c.createSnapshot(req, volume)
	case "CreateVolume":
		return c.createVolume(req)
	}
	return "", refuse("InvalidAction", "the model has no %s", req.action)
}

func (c *Cloud) changeRoute(req *call, instance *Instance) *refusal {
	table := find(c.tables, func(t *table) bool { return t.id == req.params.Get("RouteTableId") })
	if table == nil {
		return refuse("InvalidRouteTableID.NotFound", "The routeTable ID does not exist")
	}
	if refused := c.permit(req, c.inVPC("route-table", table.id)); refused != nil {
		return refused
	}

	destination := req.params.Get("DestinationCidrBlock")
	prefix, err := netip.ParsePrefix(destination)
	routable := err == nil && !table.gateway && !netip.MustParsePrefix(c.Range).Overlaps(prefix)
	switch {
	case !routable:
		return refuse("InvalidParameterValue", "Route destination doesn't match any subnet CIDR blocks")
	case req.action == "ReplaceRoute" && table.routes[destination] == nil:
		return refuse("InvalidParameterValue",
			"There is no route defined for '%s' in the route table. Use CreateRoute instead.", destination)
	case req.action == "CreateRoute" && table.routes[destination] != nil:
		return refuse("RouteAlreadyExists", "The route identified by %s already exists.", destination)
	}

	c.route(table, destination, instance)
	return nil
}

// route directs a destination to an instance in one table. The table changes at once, but the
// test's network follows only after Options.Delay.
func (c *Cloud) route(table *table, destination string, instance *Instance) {
	action := "ReplaceRoute"
	if table.routes[destination] == nil {
		action = "CreateRoute"
	}
	c.repeatInMoto(query(action, "RouteTableId", table.id, "DestinationCidrBlock", destination,
		"NetworkInterfaceId", instance.NIC))
	table.routes[destination] = instance

	c.later("" /* zone */, func() {
		// The route may have changed again, or the source/destination check may be on.
		trafficArrives := table.routes[destination] == instance && !instance.SourceDestCheck
		if trafficArrives {
			c.effect("route", instance, destination, table.id)
		}
	})
}

// assign gives an instance a secondary address, which it may take from another instance.
func (c *Cloud) assign(req *call, instance *Instance) *refusal {
	if refused := c.permit(req, c.inVPC("network-interface", instance.NIC)); refused != nil {
		return refused
	}

	ip := req.params.Get("PrivateIpAddress.1")
	holder := find(c.instances, func(other *Instance) bool { return slices.Contains(other.Secondary, ip) })
	addr, err := netip.ParseAddr(ip)
	switch {
	case err != nil || !instance.Subnet.Contains(addr):
		return refuse("InvalidParameterValue", "Address does not fall within the subnet's address range")
	case slices.ContainsFunc(c.instances, func(other *Instance) bool { return other.IP == addr }):
		return refuse("InvalidParameterValue", "The primary IP address of an interface cannot be moved")
	case holder != nil && req.params.Get("AllowReassignment") != "true":
		return refuse("InvalidParameterValue", "[%s] assigned, but move is not allowed.", ip)
	case holder != nil:
		holder.Secondary = slices.DeleteFunc(holder.Secondary, func(s string) bool { return s == ip })
		c.repeatInMoto(query("UnassignPrivateIpAddresses", "NetworkInterfaceId", holder.NIC, "PrivateIpAddress.1", ip))
	}

	instance.Secondary = append(instance.Secondary, ip)
	c.repeatInMoto(req.params)
	c.later("" /* zone */, func() { c.effect("assign", instance, ip, "" /* detail */) })
	return nil
}

// power begins to stop or start an instance.
func (c *Cloud) power(req *call, instance *Instance) *refusal {
	if refused := c.permit(req, instance.resource()); refused != nil {
		return refused
	}

	initialState := "running"
	interimState := "stopping"
	finalState := "stopped"
	effect := "stop"
	if req.action == "StartInstances" {
		initialState = "stopped"
		interimState = "pending"
		finalState = "running"
		effect = "start"
	}

	if instance.State == interimState || instance.State == finalState {
		return nil
	}
	if instance.State != initialState {
		return refuse("IncorrectInstanceState", "The instance '%s' is %s.", instance.ID, instance.State)
	}

	instance.State = interimState
	gracefulStop := finalState == "stopped" && req.params.Get("Force") != "true"
	if gracefulStop {
		return nil // The instances of these tests hang, and never finish a shutdown.
	}
	c.later(instance.Zone, func() {
		c.effect(effect, instance, "" /* what */, "" /* detail */)
		instance.State = finalState
		c.repeatInMoto(req.params)
	})
	return nil
}

func (c *Cloud) attach(req *call, volume *Volume, instance *Instance) *refusal {
	if refused := c.permit(req, volume.resource(), instance.resource()); refused != nil {
		return refused
	}

	device := req.params.Get("Device")
	usesDevice := func(other *Volume) bool { return other.Holder == instance && other.Device == device }
	switch {
	case volume.Holder != nil:
		return refuse("VolumeInUse", "%s is already attached to an instance", volume.ID)
	case volume.State != "available":
		return refuse("IncorrectState", "%s is not 'available'.", volume.ID)
	case volume.Zone != instance.Zone:
		return refuse("InvalidVolume.ZoneMismatch",
			"The volume '%s' is not in the same availability zone as instance '%s'", volume.ID, instance.ID)
	case slices.ContainsFunc(c.volumes, usesDevice):
		return refuse("InvalidParameterValue", "Attachment point %s is already in use", device)
	}

	volume.State = "in-use"
	volume.Holder = instance
	volume.Attachment = "attaching"
	volume.Device = device
	c.later(volume.Zone, func() {
		c.effect("attach", instance, volume.ID, device)
		volume.Attachment = "attached"
		c.repeatInMoto(req.params)
	})
	return nil
}

func (c *Cloud) detach(req *call, volume *Volume, instance *Instance) *refusal {
	if refused := c.permit(req, volume.resource(), instance.resource()); refused != nil {
		return refused
	}
	if volume.Holder != instance || volume.Attachment == "attaching" {
		return refuse("IncorrectState", "Volume '%s' is not attached to '%s'.", volume.ID, instance.ID)
	}

	// AWS would allow this, but it risks the data, so it fails the test.
	if req.params.Get("Force") == "true" && instance.State != "stopped" {
		c.t.Errorf("%s is detached by force from %s, which is %s and may be writing; want it stopped",
			volume.ID, instance.ID, instance.State)
	}

	volume.Attachment = "detaching"
	c.later(volume.Zone, func() {
		if volume.Holder == instance {
			c.release(volume)
		}
	})
	return nil
}

// release completes the detachment of a volume.
func (c *Cloud) release(volume *Volume) {
	c.effect("detach", volume.Holder, volume.ID, volume.Device)
	c.repeatInMoto(query("DetachVolume", "VolumeId", volume.ID, "InstanceId", volume.Holder.ID,
		"Device", volume.Device))
	volume.State = "available"
	volume.Holder = nil
}

// permitTags checks that the policy allows a call to tag the resource that it creates.
func (c *Cloud) permitTags(action, arn string) *refusal {
	created := resource{arn: arn, keys: map[string]string{"ec2:CreateAction": action}}
	if !c.policy.allows("ec2:CreateTags", created) {
		return &refusal{
			status:  http.StatusForbidden,
			code:    "UnauthorizedOperation",
			message: "You are not authorized to perform ec2:CreateTags.",
		}
	}
	return nil
}

func (c *Cloud) createSnapshot(req *call, volume *Volume) (string, *refusal) {
	tags := tagsOf(req.params, "TagSpecification.1.Tag")
	if len(tags) > 0 {
		if refused := c.permitTags("CreateSnapshot", snapshotARN("*")); refused != nil {
			return "", refused
		}
	}
	if refused := c.permit(req, volume.resource(), resource{arn: snapshotARN("*")}); refused != nil {
		return "", refused
	}
	if volume.Zone == c.downZone {
		return "", &refusal{
			status:  http.StatusInternalServerError,
			code:    "InternalError",
			message: "An internal error has occurred",
		}
	}

	id := c.create("snap", "snapshotId", req.params)
	snap := &snapshot{id: id, volume: volume.ID, state: "pending", startedAt: time.Now(), tags: tags}
	c.snapshots = append(c.snapshots, snap)
	c.effect("snapshot", nil /* instance */, snap.id, volume.ID)
	if c.Moto != "" {
		snap.state = "completed" // That is what moto says at once.
	}

	outcome := "completed"
	if volume.FailSnapshots > 0 {
		outcome = "error"
		volume.FailSnapshots--
	}
	time.AfterFunc(volume.SnapshotTime, func() {
		c.later(volume.Zone, func() { snap.state = outcome })
	})
	return leaf("snapshotId", snap.id), nil
}

// createVolume restores a snapshot. A repeated client token returns the earlier volume.
func (c *Cloud) createVolume(req *call) (string, *refusal) {
	volume := &Volume{
		Zone:     req.params.Get("AvailabilityZone"),
		State:    "creating",
		Snapshot: req.params.Get("SnapshotId"),
		Tags:     tagsOf(req.params, "TagSpecification.1.Tag"),
	}

	if refused := c.permitTags("CreateVolume", ec2ARN("volume", "*")); refused != nil {
		return "", refused
	}
	snap := find(c.snapshots, func(snap *snapshot) bool { return snap.id == volume.Snapshot })
	if snap == nil {
		return "", refuse("InvalidSnapshot.NotFound", "The snapshot does not exist")
	}
	requested := tagged(ec2ARN("volume", "*"), "aws:RequestTag/", volume.Tags)
	if refused := c.permit(req, requested, snap.resource()); refused != nil {
		return "", refused
	}

	token := req.params.Get("ClientToken")
	if earlier := c.volumesByToken[token]; earlier != nil {
		if earlier.Zone != volume.Zone || earlier.Snapshot != volume.Snapshot {
			return "", refuse("IdempotentParameterMismatch", "The client token was used with different parameters")
		}
		return leaf("volumeId", earlier.ID), nil
	}

	switch {
	case len(token) > 64:
		return "", refuse("InvalidParameterValue", "The client token is too long")
	case snap.state != "completed":
		return "", refuse("IncorrectState", "Snapshot is in invalid state")
	case req.params.Get("VolumeType") == "gp2" && req.params.Has("Iops"):
		return "", refuse("InvalidParameterCombination", "The parameter iops is not supported for gp2 volumes.")
	}
	for key := range volume.Tags {
		if strings.HasPrefix(key, "aws:") {
			return "", refuse("InvalidParameterValue", "Tag keys starting with 'aws:' are reserved for internal use")
		}
	}

	volume.ID = c.create("vol", "volumeId", req.params)
	c.volumes = append(c.volumes, volume)
	c.volumesByToken[token] = volume
	c.effect("restore", nil /* instance */, volume.ID, volume.Snapshot)

	outcome := "available"
	if source := c.volume(snap.volume); source.FailCopies > 0 {
		outcome = "error"
		source.FailCopies--
	}
	c.later(volume.Zone, func() { volume.State = outcome })
	return leaf("volumeId", volume.ID), nil
}
