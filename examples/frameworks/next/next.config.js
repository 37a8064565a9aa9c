export default { serverExternalPackages: ["leasehold"] };
