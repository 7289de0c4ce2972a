# One instance with all its state on an EBS volume. Auto Scaling replaces the instance if it fails.

terraform {
  required_version = ">= 1.11"
  required_providers {
    aws = { source = "hashicorp/aws", version = "~> 6.0" }
  }
}

data "aws_partition" "current" {}
data "aws_region" "current" {}
data "aws_caller_identity" "current" {}

data "aws_ami" "this" {
  include_deprecated = true

  filter {
    name   = "image-id"
    values = [var.ami]
  }
}

data "aws_subnet" "home" {
  id = var.subnet_ids[0]
}

locals {
  # Copies in other zones inherit this tag, so the instance and the snapshots follow it.
  volume = var.existing_volume == null ? "${var.name}-data" : var.existing_volume.name
  boot = concat(
    ["--volume-tag Name=${local.volume} --route ${var.address}"],
    [var.existing_volume == null ? "--format" : "--adopt ${var.existing_volume.signature}"],
    [for cidr in var.client_cidrs : "--client ${cidr}:rw"],
    var.dns == null ? [] : ["--dns-name ${var.dns.name} --dns-zone ${var.dns.zone_id}"],
    var.other_zone == null ? [] : ["--other-zone ${var.other_zone}"],
  )
}

module "machine" {
  source       = "../modules/machine"
  name         = var.name
  vpc_id       = data.aws_subnet.home.vpc_id
  client_cidrs = var.client_cidrs
  packages     = var.packages
  cloud_init   = "single-instance.yaml"
  settings     = { BOOT = join(" ", local.boot), ENCRYPTED = anytrue(aws_ebs_volume.data[*].encrypted) ? "yes" : "no" }
}

resource "aws_ebs_volume" "data" {
  count             = var.existing_volume == null ? 1 : 0
  availability_zone = data.aws_subnet.home.availability_zone
  type              = "gp3"
  size              = var.disk_gib
  encrypted         = true
  final_snapshot    = true
  tags              = { Name = local.volume }

  lifecycle {
    # The instance adds tags. Another zone would mean a new, empty volume.
    ignore_changes = [tags, availability_zone]
  }
}

resource "aws_launch_template" "this" {
  name                   = var.name
  image_id               = var.ami
  instance_type          = var.instance_type
  key_name               = var.key_name
  vpc_security_group_ids = concat([module.machine.security_group_id], var.security_group_ids)
  user_data              = base64encode(module.machine.user_data)

  # The root disk holds the log and /etc/holdfast.
  block_device_mappings {
    device_name = data.aws_ami.this.root_device_name

    ebs {
      encrypted = true
    }
  }

  iam_instance_profile {
    name = module.machine.instance_profile
  }

  metadata_options {
    http_endpoint               = "enabled"
    http_tokens                 = "required"
    http_put_response_hop_limit = 1
  }
}

resource "aws_autoscaling_group" "this" {
  name                = var.name
  min_size            = 1
  max_size            = 1
  vpc_zone_identifier = var.subnet_ids

  launch_template {
    id      = aws_launch_template.this.id
    version = aws_launch_template.this.latest_version
  }

  tag {
    key                 = "Name"
    value               = var.name
    propagate_at_launch = true
  }

  depends_on = [aws_ebs_volume.data, aws_iam_role_policy.boot, aws_cloudwatch_event_target.mail]
}

resource "aws_dlm_lifecycle_policy" "snapshots" {
  description        = "Snapshots of Holdfast"
  execution_role_arn = aws_iam_role.snapshots.arn

  policy_details {
    resource_types = ["VOLUME"]
    target_tags    = { Name = local.volume }

    schedule {
      name      = var.name
      copy_tags = true

      create_rule {
        interval = var.snapshots.hours
      }

      retain_rule {
        count = var.snapshots.keep
      }
    }
  }
}

resource "aws_sns_topic" "mail" {
  name = var.name
}

resource "aws_sns_topic_subscription" "mail" {
  for_each  = var.emails
  topic_arn = aws_sns_topic.mail.arn
  protocol  = "email"
  endpoint  = each.value
}

resource "aws_cloudwatch_event_rule" "mail" {
  name          = var.name
  event_pattern = jsonencode({ source = ["aws.autoscaling"], detail = { AutoScalingGroupName = [var.name] } })
}

resource "aws_cloudwatch_event_target" "mail" {
  rule = aws_cloudwatch_event_rule.mail.name
  arn  = aws_sns_topic_policy.mail.arn
}

output "mount" {
  description = "What clients mount."
  value       = "${var.dns == null ? var.address : var.dns.name}:/mnt/nfs"
}
