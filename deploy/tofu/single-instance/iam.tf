locals {
  partition = data.aws_partition.current.partition
  account   = "${data.aws_region.current.region}:${data.aws_caller_identity.current.account_id}"
  ec2       = "arn:${local.partition}:ec2:${local.account}"
  snapshots = "arn:${local.partition}:ec2:${data.aws_region.current.region}:*:snapshot/*"
  tagged    = { StringEquals = { "aws:ResourceTag/Name" = local.volume } }
}

# The actions that `holdfast-aws policy boot` prints for the same flags.
resource "aws_iam_role_policy" "boot" {
  name = "boot"
  role = module.machine.role
  policy = jsonencode({
    Version = "2012-10-17"
    Statement = [for s in concat(
      [
        {
          Action = [
            "autoscaling:DescribeAutoScalingInstances", "ec2:DescribeInstanceStatus", "ec2:DescribeInstances",
            "ec2:DescribeNetworkInterfaces", "ec2:DescribeRouteTables", "ec2:DescribeVolumes",
          ]
          Resource = "*"
        },
        {
          Action    = ["ec2:AttachVolume", "ec2:CreateTags", "ec2:DetachVolume"]
          Resource  = "${local.ec2}:volume/*"
          Condition = local.tagged
        },
        {
          Action    = ["ec2:AttachVolume", "ec2:DetachVolume", "ec2:StopInstances"]
          Resource  = "${local.ec2}:instance/*"
          Condition = { StringEquals = { "aws:ResourceTag/aws:autoscaling:groupName" = var.name } }
        },
        {
          Action    = ["ec2:CreateRoute", "ec2:ModifyNetworkInterfaceAttribute", "ec2:ReplaceRoute"]
          Resource  = ["${local.ec2}:route-table/*", "${local.ec2}:network-interface/*"]
          Condition = { ArnEquals = { "ec2:Vpc" = "${local.ec2}:vpc/${data.aws_subnet.home.vpc_id}" } }
        },
        {
          Action   = ["autoscaling:SetInstanceHealth"]
          Resource = "arn:${local.partition}:autoscaling:${local.account}:autoScalingGroup:*:autoScalingGroupName/${var.name}"
        },
        {
          Action    = ["cloudwatch:PutMetricData"]
          Resource  = "*"
          Condition = { StringEquals = { "cloudwatch:namespace" = "Holdfast" } }
        },
      ],
      [for s in [
        {
          Action   = ["route53:ListResourceRecordSets"]
          Resource = "arn:${local.partition}:route53:::hostedzone/${try(var.dns.zone_id, "")}"
        },
        {
          Action   = ["route53:ChangeResourceRecordSets"]
          Resource = "arn:${local.partition}:route53:::hostedzone/${try(var.dns.zone_id, "")}"
          Condition = { "ForAllValues:StringEquals" = {
            "route53:ChangeResourceRecordSetsNormalizedRecordNames" = [lower(trimsuffix(try(var.dns.name, ""), "."))]
            "route53:ChangeResourceRecordSetsRecordTypes"           = ["A"]
            "route53:ChangeResourceRecordSetsActions"               = ["UPSERT"]
          } }
        },
      ] : s if var.dns != null],
      [for s in [
        { Action = ["ec2:DescribeSnapshots", "ec2:DescribeVolumeStatus"], Resource = "*" },
        { Action = ["ec2:CreateSnapshot"], Resource = "${local.ec2}:volume/*", Condition = local.tagged },
        { Action = ["ec2:CreateSnapshot"], Resource = local.snapshots },
        { Action = ["ec2:CreateTags"], Resource = local.snapshots, Condition = { StringEquals = { "ec2:CreateAction" = "CreateSnapshot" } } },
        { Action = ["ec2:CreateVolume"], Resource = local.snapshots, Condition = local.tagged },
        { Action = ["ec2:CreateVolume"], Resource = "${local.ec2}:volume/*", Condition = { StringEquals = { "aws:RequestTag/Name" = local.volume } } },
        { Action = ["ec2:CreateTags"], Resource = "${local.ec2}:volume/*", Condition = { StringEquals = { "ec2:CreateAction" = "CreateVolume" } } },
      ] : s if var.other_zone != null],
    ) : merge(s, { Effect = "Allow" })]
  })
}

resource "aws_iam_role" "snapshots" {
  name = "${var.name}-snapshots"
  assume_role_policy = jsonencode({
    Version   = "2012-10-17"
    Statement = [{ Effect = "Allow", Action = "sts:AssumeRole", Principal = { Service = "dlm.amazonaws.com" } }]
  })
}

resource "aws_iam_role_policy" "snapshots" {
  name = "snapshots"
  role = aws_iam_role.snapshots.id
  policy = jsonencode({
    Version = "2012-10-17"
    Statement = [
      { Effect = "Allow", Action = ["ec2:DescribeInstances", "ec2:DescribeSnapshots", "ec2:DescribeVolumes"], Resource = "*" },
      { Effect = "Allow", Action = ["ec2:CreateSnapshot"], Resource = "${local.ec2}:volume/*", Condition = local.tagged },
      { Effect = "Allow", Action = ["ec2:CreateSnapshot", "ec2:CreateTags"], Resource = local.snapshots },
      { Effect = "Allow", Action = ["ec2:DeleteSnapshot"], Resource = local.snapshots, Condition = local.tagged },
    ]
  })
}

resource "aws_sns_topic_policy" "mail" {
  arn = aws_sns_topic.mail.arn
  policy = jsonencode({
    Version   = "2012-10-17"
    Statement = [{ Effect = "Allow", Action = "sns:Publish", Resource = aws_sns_topic.mail.arn, Principal = { Service = "events.amazonaws.com" } }]
  })
}
