# A replicated cluster with one machine in each zone. Its address is a route to the leader.

terraform {
  required_version = ">= 1.11" # for write-only attributes
  required_providers {
    aws = { source = "hashicorp/aws", version = "~> 6.0" }
  }
}

data "aws_partition" "current" {}
data "aws_region" "current" {}
data "aws_caller_identity" "current" {}

locals {
  machines = merge(
    { for i, id in var.subnet_ids : substr("abcde", i, 1) => { subnet_id = id, role = "data", type = var.instance_type, gib = var.disk_gib } },
    { for w in [var.witness] : "w" => { subnet_id = w.subnet_id, role = "witness", type = w.instance_type, gib = 4 } if w != null },
  )
  addresses = { for name, subnet in data.aws_subnet.this : name => cidrhost(subnet.cidr_block, var.host_number) }
  list = [for name, m in local.machines :
    "${name}=${local.addresses[name]},zone=${data.aws_subnet.this[name].availability_zone}${m.role == "witness" ? ",witness" : ""}"
  ]
  arn = "arn:${data.aws_partition.current.partition}:ec2:${data.aws_region.current.region}:${data.aws_caller_identity.current.account_id}"

  secret_name = "/holdfast/${var.name}/secret"

  cluster_file = yamlencode({
    volumes = [{
      name = "main"
      address = {
        kind   = "agent"
        ip     = "${var.address}/32"
        device = var.device
        agent  = "holdfast:aws-route"
        with   = ["ip=${var.address}", "tables=${join(",", var.route_table_ids)}"]
      }
      exports = [{ path = "/data", mode = "0777", clients = [for cidr in var.client_cidrs : { match = cidr, options = ["rw"] }] }]
    }]
  })
}

data "aws_subnet" "this" {
  for_each = local.machines
  id       = each.value.subnet_id
}

# The secret is in neither the user data nor the state.
ephemeral "aws_secretsmanager_random_password" "secret" {
  password_length     = 48
  exclude_punctuation = true
}

resource "aws_ssm_parameter" "secret" {
  name     = local.secret_name
  type     = "SecureString"
  value_wo = ephemeral.aws_secretsmanager_random_password.secret.random_password

  # The secret changes with the instances, so that one that is gone does not know it. Nodes do not
  # need it, and holdfast-setup reads it anew for each run.
  value_wo_version = parseint(substr(sha256(join(" ", [for instance in aws_instance.this : instance.id])), 0, 7), 16) + 1
}

# Each machine has its own role, so that the witness cannot change routes.
module "machine" {
  source       = "../machine"
  for_each     = local.machines
  name         = "${var.name}-${each.key}"
  vpc_id       = data.aws_subnet.this[each.key].vpc_id
  client_cidrs = each.value.role == "data" ? var.client_cidrs : []
  packages     = var.packages
  cloud_init   = "node.yaml"
  settings = {
    FORM           = "--cluster ${var.name} --name ${each.key} ${join(" ", local.list)}"
    SECRET_COMMAND = "aws ssm get-parameter --region ${data.aws_region.current.region} --name ${local.secret_name} --with-decryption --query Parameter.Value --output text"
    DISK           = "/dev/disk/by-id/nvme-Amazon_Elastic_Block_Store_${replace(aws_ebs_volume.this[each.key].id, "-", "")}"
    ENCRYPTED      = aws_ebs_volume.this[each.key].encrypted ? "yes" : "no"
    RUN_GROUPS     = "yes"
  }
  files = { "/etc/holdfast/secret" = "", "/etc/holdfast/first-cluster.yaml" = local.cluster_file }
}

resource "aws_iam_role_policy" "secret" {
  for_each = local.machines
  name     = "secret"
  role     = module.machine[each.key].role
  policy = jsonencode({
    Version   = "2012-10-17"
    Statement = [{ Effect = "Allow", Action = "ssm:GetParameter", Resource = aws_ssm_parameter.secret.arn }]
  })
}

resource "aws_iam_role_policy" "route" {
  for_each = { for name, m in local.machines : name => m if m.role == "data" }
  name     = "route"
  role     = module.machine[each.key].role
  policy = jsonencode({
    Version = "2012-10-17"
    Statement = [
      { Effect = "Allow", Action = ["ec2:DescribeNetworkInterfaces", "ec2:DescribeRouteTables"], Resource = "*" },
      {
        Effect    = "Allow"
        Action    = ["ec2:ModifyNetworkInterfaceAttribute"]
        Resource  = "${local.arn}:network-interface/*"
        Condition = { ArnEquals = { "ec2:Subnet" = data.aws_subnet.this[each.key].arn } }
      },
      { Effect = "Allow", Action = ["ec2:CreateRoute", "ec2:ReplaceRoute"], Resource = [for id in var.route_table_ids : "${local.arn}:route-table/${id}"] },
    ]
  })
}

resource "aws_security_group" "nodes" {
  name        = "${var.name}-nodes"
  description = "Traffic between Holdfast nodes"
  vpc_id      = data.aws_subnet.this["a"].vpc_id

  lifecycle {
    precondition {
      condition     = length(distinct([for subnet in data.aws_subnet.this : subnet.availability_zone])) == length(local.machines)
      error_message = "Each machine, including the witness, needs a zone of its own."
    }
  }
}

resource "aws_vpc_security_group_ingress_rule" "nodes" {
  security_group_id            = aws_security_group.nodes.id
  referenced_security_group_id = aws_security_group.nodes.id
  ip_protocol                  = "tcp"
  from_port                    = 7420
  to_port                      = 7420
}

# A node is its disk and its address. A new instance that gets both continues as that node.
resource "aws_ebs_volume" "this" {
  for_each          = local.machines
  availability_zone = data.aws_subnet.this[each.key].availability_zone
  type              = "gp3"
  size              = each.value.gib
  encrypted         = true
  final_snapshot    = each.value.role == "data"
  tags              = { Name = "${var.name}-${each.key}" }

  # Another order of the subnets would otherwise replace the disks with empty ones.
  lifecycle {
    ignore_changes = [availability_zone]
  }
}

resource "aws_instance" "this" {
  for_each               = local.machines
  ami                    = var.ami
  instance_type          = each.value.type
  subnet_id              = each.value.subnet_id
  private_ip             = local.addresses[each.key]
  source_dest_check      = each.value.role != "data" # the routed address is not the instance's own
  vpc_security_group_ids = concat([aws_security_group.nodes.id, module.machine[each.key].security_group_id], var.security_group_ids)
  iam_instance_profile   = module.machine[each.key].instance_profile
  key_name               = var.key_name
  user_data              = module.machine[each.key].user_data
  tags                   = { Name = "${var.name}-${each.key}" }

  # It holds the log and /etc/holdfast.
  root_block_device {
    encrypted = true
  }

  metadata_options {
    http_endpoint               = "enabled"
    http_tokens                 = "required"
    http_put_response_hop_limit = 1
  }

  # A change would stop all nodes at once. Replace them one at a time with -replace instead.
  lifecycle {
    ignore_changes = [ami, instance_type, key_name, private_ip, root_block_device, subnet_id, user_data]
  }
}

resource "aws_volume_attachment" "this" {
  for_each                       = local.machines
  device_name                    = "/dev/sdf"
  volume_id                      = aws_ebs_volume.this[each.key].id
  instance_id                    = aws_instance.this[each.key].id
  stop_instance_before_detaching = true

  # A new instance reads the secret once it has its disk, and must not get the old one.
  depends_on = [aws_ssm_parameter.secret]
}

output "mount" {
  description = "What clients mount."
  value       = "${var.address}:/data"
}

output "machines" {
  description = "The machines, as `holdfast node form` lists them."
  value       = local.list
}

output "instance_ids" {
  value = { for name, instance in aws_instance.this : name => instance.id }
}
