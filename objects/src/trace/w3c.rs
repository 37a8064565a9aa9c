//! Carries the context of a span as a W3C `traceparent`. The service's own propagator may have another format.

use opentelemetry::Context;
use opentelemetry::trace::{SpanContext, SpanId, TraceContextExt, TraceFlags, TraceId, TraceState};
use tracing::Span;
use tracing_opentelemetry::OpenTelemetrySpanExt;

pub fn traceparent(span: &Span) -> Option<String> {
    let own = span.context().span().span_context().clone();
    let flags = own.trace_flags() & TraceFlags::SAMPLED;
    own.is_valid().then(|| format!("00-{}-{}-{flags:02x}", own.trace_id(), own.span_id()))
}

/// After a malformed `traceparent`, the span begins a new trace.
pub fn set_parent(span: &Span, traceparent: &str) {
    if let Some(parent) = parse(traceparent).filter(SpanContext::is_valid) {
        // It fails only if the span is not recorded.
        span.set_parent(Context::new().with_remote_span_context(parent)).ok();
    }
}

fn parse(traceparent: &str) -> Option<SpanContext> {
    let mut parts = traceparent.split('-').skip(1);
    let trace = TraceId::from_hex(parts.next()?).ok()?;
    let span = SpanId::from_hex(parts.next()?).ok()?;
    let flags = TraceFlags::new(u8::from_str_radix(parts.next()?, 16).ok()?);
    Some(SpanContext::new(trace, span, flags & TraceFlags::SAMPLED, true, TraceState::NONE))
}
