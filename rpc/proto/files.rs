// The proto files, for the build scripts of rpc and rpc/codegen.
[
    "leasehold/v1/common.proto",
    "leasehold/v1/manager.proto",
    "leasehold/v1/membership.proto",
    "leasehold/v1/executor.proto",
    "leasehold/v1/agent.proto",
    "leasehold/v1/security.proto",
]
