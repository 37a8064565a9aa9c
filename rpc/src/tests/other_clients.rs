//! What clients in other languages rely on: reflection and compression.

use super::samples;
use crate::bounds::MAX_MESSAGE;
use crate::invoker::Invoker;
use crate::server::AgentServer;
use crate::wire::agent_service_client::AgentServiceClient;
use crate::{encode, wire};
use leasehold_model::AgentId;
use leasehold_model::agents::DeletionAnswer;
use leasehold_model::error::CallError;
use leasehold_model::message::{Invocation, InvocationAnswer};
use prost::Message;
use std::sync::Arc;
use std::time::Duration;
use tonic::codec::CompressionEncoding;
use tonic::transport::{Channel, Endpoint};
use tonic_reflection::pb::v1::server_reflection_request::MessageRequest;
use tonic_reflection::pb::v1::server_reflection_response::MessageResponse;
use tonic_reflection::pb::v1::{ServerReflectionRequest, ServerReflectionResponse};

struct Echo;

#[tonic::async_trait]
impl Invoker for Echo {
    async fn invoke(&self, invocation: Invocation, _: Duration) -> Result<InvocationAnswer, CallError> {
        Ok(InvocationAnswer { payload: invocation.payload, ..samples::answer() })
    }

    async fn delete(&self, _: AgentId, _: Duration) -> Result<DeletionAnswer, CallError> {
        Err(CallError::unreachable("not scripted"))
    }
}

async fn gateway() -> Channel {
    let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
    let url = format!("http://{}", listener.local_addr().unwrap());
    tokio::spawn(AgentServer::new(Arc::new(Echo)).serve(listener, std::future::pending()));
    Endpoint::from_shared(url).unwrap().connect_lazy()
}

/// Both versions have the same messages.
async fn reflect(channel: &Channel, version: &str, question: MessageRequest) -> MessageResponse {
    let mut client = tonic::client::Grpc::new(channel.clone());
    client.ready().await.unwrap();
    let path = format!("/grpc.reflection.{version}.ServerReflection/ServerReflectionInfo").parse().unwrap();
    let request = tonic::Request::new(ServerReflectionRequest { host: String::new(), message_request: Some(question) });
    let codec = tonic_prost::ProstCodec::<_, ServerReflectionResponse>::default();
    client.unary(request, path, codec).await.unwrap().into_inner().message_response.unwrap()
}

#[tokio::test]
async fn reflection_v1_and_v1alpha_list_only_the_services_of_the_port() {
    let channel = gateway().await;
    for version in ["v1", "v1alpha"] {
        let answer = reflect(&channel, version, MessageRequest::ListServices(String::new())).await;
        let MessageResponse::ListServicesResponse(list) = answer else { panic!("{answer:?}") };
        let names: Vec<_> = list.service.into_iter().map(|service| service.name).collect();
        let served = [
            "leasehold.v1.AgentService",
            "leasehold.v1.SecurityService",
            "grpc.health.v1.Health",
            "grpc.reflection.v1.ServerReflection",
            "grpc.reflection.v1alpha.ServerReflection",
        ];
        assert_eq!(names, served);
    }
}

#[tokio::test]
async fn reflection_describes_the_details_of_errors_with_all_that_they_import() {
    let channel = gateway().await;
    let details = ["Status", "ErrorInfo", "RetryInfo", "BadRequest"];
    let mut open = details.map(|name| MessageRequest::FileContainingSymbol(format!("google.rpc.{name}"))).to_vec();
    while let Some(question) = open.pop() {
        let answer = reflect(&channel, "v1", question).await;
        let MessageResponse::FileDescriptorResponse(files) = answer else { panic!("{answer:?}") };
        let file = prost_types::FileDescriptorProto::decode(&files.file_descriptor_proto[0][..]).unwrap();
        open.extend(file.dependency.into_iter().map(MessageRequest::FileByFilename));
    }
}

#[tokio::test]
async fn a_gzip_request_is_read_unless_it_unpacks_to_more_than_a_message() {
    let mut client = AgentServiceClient::new(gateway().await).send_compressed(CompressionEncoding::Gzip);
    let request = |payload| wire::InvokeRequest { payload, ..encode::invocation(samples::invocation()) };
    assert_eq!(client.invoke(request(b"[1]".to_vec())).await.unwrap().into_inner().payload, b"[1]");
    let refused = client.invoke(request(vec![b' '; MAX_MESSAGE + 1])).await.unwrap_err();
    assert_eq!(refused.code(), tonic::Code::InvalidArgument, "{refused:?}");
}
