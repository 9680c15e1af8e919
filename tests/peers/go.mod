module meridian/tests/peers

go 1.25.0

require (
	github.com/gocql/gocql v1.7.0
	github.com/redis/go-redis/v9 v9.18.0
	google.golang.org/grpc v1.84.0
	meridian.example/meridian v0.0.0
)

require (
	github.com/google/uuid v1.6.0 // indirect
	github.com/twmb/murmur3 v1.1.8 // indirect
	golang.org/x/net v0.57.0 // indirect
	golang.org/x/sys v0.47.0 // indirect
	golang.org/x/text v0.40.0 // indirect
	google.golang.org/genproto/googleapis/rpc v0.0.0-20260706201446-f0a921348800 // indirect
	google.golang.org/protobuf v1.36.12 // indirect
)

require (
	github.com/cespare/xxhash/v2 v2.3.0 // indirect
	github.com/dgryski/go-rendezvous v0.0.0-20200823014737-9f7001d12a5f // indirect
	github.com/golang/snappy v0.0.3 // indirect
	github.com/hailocab/go-hostpool v0.0.0-20160125115350-e80d13ce29ed // indirect
	go.uber.org/atomic v1.11.0 // indirect
	gopkg.in/inf.v0 v0.9.1 // indirect
)

replace meridian.example/meridian => ../../crates/client/go
