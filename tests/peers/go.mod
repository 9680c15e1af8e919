module meridian/tests/peers

go 1.27.0

require (
	github.com/apache/cassandra-gocql-driver/v2 v2.2.0
	github.com/redis/go-redis/v9 v9.24.1
	google.golang.org/grpc v1.86.0
	meridian.example/meridian v0.0.0
)

require (
	github.com/cespare/xxhash/v2 v2.3.0 // indirect
	github.com/twmb/murmur3 v1.2.2 // indirect
	go.uber.org/atomic v1.12.0 // indirect
	golang.org/x/net v0.65.0 // indirect
	golang.org/x/sys v0.51.0 // indirect
	golang.org/x/text v0.45.0 // indirect
	google.golang.org/genproto/googleapis/rpc v0.0.0-20261221170044-6871568f69e5 // indirect
	google.golang.org/protobuf v1.36.12 // indirect
	gopkg.in/inf.v0 v0.9.1 // indirect
)

replace meridian.example/meridian => ../../crates/client/go
