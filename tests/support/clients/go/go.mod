module shardlift/clients

go 1.27

require github.com/huaweicloud/huaweicloud-sdk-go-v3 v0.1.207
