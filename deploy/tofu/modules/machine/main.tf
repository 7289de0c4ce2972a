# What all Holdfast machines have in common: a role, a security group and user data.

terraform {
  required_providers {
    aws = { source = "hashicorp/aws", version = "~> 6.0" }
  }
}

variable "name" {
  type = string
}

variable "vpc_id" {
  type = string
}

variable "client_cidrs" {
  type = list(string)
}

variable "packages" {
  type = list(object({ url = string, sha256 = string }))

  validation {
    condition     = length(var.packages) > 0 && alltrue([for p in var.packages : can(regex("^(https?|s3)://[^#' ]+$", p.url)) && can(regex("^[0-9a-f]{64}$", p.sha256))])
    error_message = "Give each package an https:// or s3:// URL and the output of sha256sum."
  }
}

variable "cloud_init" {
  description = "A file in deploy/cloud-init."
  type        = string
}

variable "settings" {
  description = "The variables of /etc/holdfast/setup.env, apart from PACKAGES."
  type        = map(string)
}

variable "files" {
  description = "Other contents for files of the cloud-init file, by path."
  type        = map(string)
  default     = {}
}

data "aws_partition" "current" {}

locals {
  objects  = [for p in var.packages : "arn:${data.aws_partition.current.partition}:s3:::${trimprefix(p.url, "s3://")}" if startswith(p.url, "s3://")]
  settings = merge(var.settings, { PACKAGES = join(" ", [for p in var.packages : "${p.url}#${p.sha256}"]) })
  files = merge(var.files, {
    "/etc/holdfast/setup.env" = join("", [for name, value in local.settings : "${name}='${replace(value, "'", "'\\''")}'\n"])
  })
  template = yamldecode(file("${path.module}/../../../cloud-init/${var.cloud_init}"))
}

resource "aws_iam_role" "this" {
  name = var.name
  assume_role_policy = jsonencode({
    Version   = "2012-10-17"
    Statement = [{ Effect = "Allow", Action = "sts:AssumeRole", Principal = { Service = "ec2.amazonaws.com" } }]
  })
}

resource "aws_iam_role_policy" "packages" {
  count = length(local.objects) > 0 ? 1 : 0
  name  = "packages"
  role  = aws_iam_role.this.id
  policy = jsonencode({
    Version   = "2012-10-17"
    Statement = [{ Effect = "Allow", Action = "s3:GetObject", Resource = local.objects }]
  })
}

resource "aws_iam_instance_profile" "this" {
  name = var.name
  role = aws_iam_role.this.name
}

resource "aws_security_group" "this" {
  name        = var.name
  description = "Holdfast"
  vpc_id      = var.vpc_id
}

resource "aws_vpc_security_group_ingress_rule" "clients" {
  for_each          = { for rule in setproduct(var.client_cidrs, ["tcp", "udp"], ["111", "2049"]) : join(" ", rule) => rule }
  security_group_id = aws_security_group.this.id
  cidr_ipv4         = each.value[0]
  ip_protocol       = each.value[1]
  from_port         = each.value[2]
  to_port           = each.value[2]
}

# For the packages, the AWS APIs, and callbacks to NFSv3 clients.
resource "aws_vpc_security_group_egress_rule" "all" {
  security_group_id = aws_security_group.this.id
  cidr_ipv4         = "0.0.0.0/0"
  ip_protocol       = "-1"
}

output "role" {
  value = aws_iam_role.this.name
}

output "instance_profile" {
  value = aws_iam_instance_profile.this.name
}

output "security_group_id" {
  value = aws_security_group.this.id
}

output "user_data" {
  value = "#cloud-config\n${yamlencode(merge(local.template, {
    write_files = [for f in local.template.write_files : merge(f, { content = lookup(local.files, f.path, f.content) })]
  }))}"
}
